//! Allocation of the lowest free subnet, VNI or interface name.

use std::collections::BTreeSet;

use ipnet::IpNet;

use super::id::Vni;
use super::object::Family;
use super::subnet::{address, span};

/// Returns the lowest subnet of `pool` that has this prefix length and overlaps no obstacle.
pub(super) fn free_subnet(pool: IpNet, prefix: u8, obstacles: &[IpNet]) -> Option<IpNet> {
    let family = Family::of(pool.addr());
    let bits = pool.max_prefix_len().checked_sub(prefix)?;
    let size = 1u128.checked_shl(bits.into())?;
    let (mut candidate, end) = span(pool);
    let same_family = obstacles.iter().filter(|o| Family::of(o.addr()) == family);
    let mut spans = Vec::with_capacity(obstacles.len());
    spans.extend(same_family.map(|o| span(*o)));
    spans.sort_unstable();
    for (first, last) in spans {
        if last < candidate {
            continue;
        }
        if first >= candidate.checked_add(size)? {
            break;
        }
        candidate = last.checked_add(1)?.checked_next_multiple_of(size)?;
    }
    let fits = candidate.checked_add(size - 1).is_some_and(|last| last <= end);
    fits.then(|| IpNet::new(address(family, candidate), prefix).ok()).flatten()
}

/// Returns the highest subnet of `pool` that has this prefix length and overlaps no obstacle.
pub(super) fn last_free_subnet(pool: IpNet, prefix: u8, obstacles: &[IpNet]) -> Option<IpNet> {
    // The complement of each address reverses the order of the prefixes.
    let mirrored =
        |cidr: &IpNet| IpNet::new_assert(address(Family::of(cidr.addr()), !span(*cidr).1), cidr.prefix_len());
    let obstacles: Vec<IpNet> = obstacles.iter().map(mirrored).collect();
    free_subnet(mirrored(&pool), prefix, &obstacles).as_ref().map(mirrored)
}

/// Returns the lowest unused VNI from [`Vni::FIRST_FREE`].
pub(super) fn free_vni(used: &BTreeSet<Vni>) -> Option<Vni> {
    (Vni::FIRST_FREE..=Vni::MAX).filter_map(Vni::new).find(|vni| !used.contains(vni))
}

/// Returns the first unused interface name `ethN`, where N begins at `from`.
pub(super) fn free_ethernet_name(from: u32, used: &[&str]) -> String {
    let mut number = from;
    loop {
        let name = format!("eth{number}");
        if !used.contains(&name.as_str()) {
            return name;
        }
        number = number.wrapping_add(1);
    }
}

/// Returns the number after "eth" in an interface name.
pub(super) fn ethernet_number(name: &str) -> Option<u32> {
    name.strip_prefix("eth").filter(|digits| digits.len() <= 6)?.parse().ok()
}

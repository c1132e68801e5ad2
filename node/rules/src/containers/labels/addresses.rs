//! Addresses in the label `pontoon.movable`.

use std::net::IpAddr;

use pontoon_model::rejection::{Reason, Rejection};
use pontoon_proto::value;

use super::lists;

/// Returns the addresses of a label, and an error for each malformed entry.
pub(crate) fn parse(label: &str) -> impl Iterator<Item = Result<IpAddr, Rejection>> {
    lists::parse(label, parse_address).into_iter()
}

/// Parses an address of a label. Ignores a prefix length or a netmask, which keepalived's settings have.
pub(crate) fn parse_address(text: &str) -> Result<IpAddr, Rejection> {
    let is_netmask = |text: &str| text.parse().is_ok_and(|mask| ipnet::ip_mask_to_prefix(mask).is_ok());
    let address = match value::trimmed(text).split_once('/') {
        Some((address, suffix)) if suffix.parse::<u8>().is_ok() || is_netmask(suffix) => address,
        _ => text,
    };

    value::address(address).ok_or_else(|| {
        let hint = "use addresses of the container's networks, such as 10.0.1.200";
        Rejection::new(Reason::InvalidAddress, format!("{text:?} is not an address"), hint)
    })
}

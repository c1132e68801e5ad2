//! nftables table of the guard (family `bridge`) in our network namespace. The guard drops frames with a forged source.

mod messages;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use pontoon_rules::guard::{Guard, Set};
use serde_json::Value;

use super::error::KernelError;
use super::firewall::{nft, normal};
use super::netns::{self, Namespace};
use super::ruleset::Ruleset;

/// Maximum number of elements in one nft command or netlink message.
const MAX_ELEMENTS: usize = 500;

/// Rules of the table, without elements.
///
/// In chain `guarded`, the second rule (IPv4) and the fourth rule (IPv6) accept most frames of a container. All rules
/// after the check of `@stations` see only frames with the MAC of their endpoint. The source address of such a frame
/// may lack a lease, because the container may be a router.
///
/// The kernel has already removed the outer VLAN tag of a frame. A frame that still has a tag was sent with two tags.
/// The receiver's kernel would remove the inner tag. The receiver's kernel also removes a tag of VLAN 0, which hides
/// the frame's content from these rules.
///
/// Chain `local` lets only probes (EtherType 0x88b5) reach a bridge itself. The namespace would otherwise answer ARP
/// requests for its address inside the tunnels.
const RULES: &str = r"
    counter forged_mac { }
    counter forged_arp { }
    counter forged_source { }
    counter forged_neighbour { }
    counter forged_router { }
    counter forged_dhcp { }
    map doors { type ifname : verdict; }
    map networks { type ifname : mark; }
    set routers { type ifname; }
    set stations { type ifname . ether_addr; }
    set own4 { type ifname . ether_addr . ipv4_addr; }
    set own6 { type ifname . ether_addr . ipv6_addr; }
    set leased4 { type mark . ipv4_addr; }
    set leased6 { type mark . ipv6_addr; }
    chain guarded {
        udp dport { 68, 546 } iifname != @routers counter name forged_dhcp drop
        iifname . ether saddr . ip saddr @own4 accept
        icmpv6 type { nd-router-advert, nd-redirect } iifname != @routers counter name forged_router drop
        meta l4proto != ipv6-icmp iifname . ether saddr . ip6 saddr @own6 accept
        iifname . ether saddr != @stations counter name forged_mac drop
        meta protocol { 0x8100, 0x88a8 } counter name forged_mac drop
        @ll,96,16 { 0x8100, 0x88a8 } @ll,112,16 & 0xfff == 0 counter name forged_mac drop
        meta mark set iifname map @networks
        iifname . arp saddr ether . arp saddr ip @own4 accept
        meta mark . arp saddr ip @leased4 counter name forged_arp drop
        meta mark . ip saddr @leased4 counter name forged_source drop
        iifname . ether saddr . ip6 saddr != @own6 meta mark . ip6 saddr @leased6 counter name forged_source drop
    }
    chain wire {
        udp dport { 68, 546 } iifname != @routers counter name forged_dhcp drop
        icmpv6 type { nd-router-advert, nd-redirect } iifname != @routers counter name forged_router drop
    }
    chain local {
        type filter hook input priority -300; policy accept;
        meta protocol != 0x88b5 drop
    }
    chain gate {
        type filter hook prerouting priority -300; policy accept;
        iifname vmap @doors
    }
";

/// Further rules of the table. Bits 64 to 191 of a neighbour advertisement are its target address (RFC 4861, section
/// 4.4).
const TARGET_RULES: &str = r"
    set own_targets { typeof iifname . @th,64,128; }
    set targets { typeof meta mark . @th,64,128; }
    chain guarded {
        icmpv6 type nd-neighbor-advert iifname . @th,64,128 @own_targets accept
        icmpv6 type nd-neighbor-advert meta mark . @th,64,128 @targets counter name forged_neighbour drop
    }
";

/// Replacement of [`TARGET_RULES`] for nft 1.0.2, which joins no raw payload with another value. No rule uses the sets.
const TARGET_SETS: &str = r"
    set own_targets { type ifname . ipv6_addr; }
    set targets { type mark . ipv6_addr; }
";

/// Rules of a second table, of the family `inet`: only packets from the tunnels reach the namespace's sockets, and no
/// packet is routed into a tunnel. Otherwise a container could reach the socket of the encrypted VXLAN devices, and so
/// any encrypted network. The first table cannot prevent this: frames to the MAC of LLDP pass no hook of a bridge.
const IP_RULES: &str = r#"
    chain input {
        type filter hook input priority -300; policy drop;
        iifname "pontoon_wg*" accept
    }
    chain forward {
        type filter hook forward priority -300; policy accept;
        oifname "pontoon_wg*" drop
    }
"#;

/// Tables that this host can load.
#[derive(Default)]
struct Support {
    /// Script that creates these tables.
    script: String,
    /// Families of these tables.
    families: Vec<&'static str>,
    /// Rules as listed by nft. The format depends on the version of nft.
    listed: Vec<Value>,
    /// Reason why a table is missing.
    refusal: Option<String>,
    /// Reason why [`TARGET_RULES`] are missing.
    gap: Option<String>,
}

impl Support {
    /// Loads each table on its own, in a temporary namespace.
    fn test(name: &str) -> Result<Self, KernelError> {
        let unnamed = Namespace::unnamed();
        let namespace = unnamed.map_err(|e| KernelError::netlink("create a network namespace")(e.into()))?;
        let mut support = Self::default();
        let mut load = |family: &'static str, parts: &[&str]| {
            let script: String = parts.iter().map(|rules| format!("table {family} {name} {{{rules}}}\n")).collect();
            let operation = format!("load our guard table of the family {family}");
            let loaded = namespace.enter(|| nft(&operation, &["-f", "-"], Some(&script))).map_err(|e| e.to_string())?;
            loaded.ok_or_else(|| format!("this kernel has no nftables of the family {family}"))?;
            support.script += &script;
            support.families.push(family);
            Ok::<(), String>(())
        };
        let gap = load("bridge", &[RULES, TARGET_RULES]).err();
        // nft 0.9.8 crashes with these sets in a block of their own.
        let bridge = gap.as_ref().and_then(|_| load("bridge", &[&[RULES, TARGET_SETS].concat()]).err());
        let refusal = bridge.or(load("inet", &[IP_RULES]).err());
        Ok(Self { listed: rules(&list(name, &namespace)?.unwrap_or_default()), refusal, gap, ..support })
    }
}

/// Returns the reason why this host cannot filter neighbour advertisements.
pub(crate) fn guard_gap() -> Option<String> {
    Support::test("pontoon").ok()?.gap
}

/// Returns the objects of both tables, or `None` without any.
fn list(name: &str, namespace: &Namespace) -> Result<Option<Vec<Value>>, KernelError> {
    let arguments = ["-j", "-s", "list", "ruleset"];
    let answer = namespace.enter(|| nft("list our guard table", &arguments, None))?;
    let is_ours = |object: &&Value| {
        let mut bodies = object.as_object().into_iter().flat_map(|kinds| kinds.values());
        object["table"]["name"] == name || bodies.any(|body| body["table"] == name)
    };
    let ours: Vec<Value> =
        answer.iter().flat_map(|answer| answer["nftables"].as_array()).flatten().filter(is_ours).cloned().collect();
    Ok((!ours.is_empty()).then_some(ours))
}

/// Table of the guard, with cached results of nft.
pub(super) struct GuardTable {
    name: String,
    support: OnceCell<Support>,
    /// Last known content of the table or its absence, and the generation of the rules in the namespace at that time.
    known: Option<(u32, Option<Guard>)>,
    ruleset: Option<Ruleset>,
}

impl GuardTable {
    pub(super) fn new(name: String) -> Self {
        Self { name, support: OnceCell::new(), known: None, ruleset: None }
    }

    fn support(&self) -> &Support {
        let none = |error: KernelError| Support { refusal: Some(error.to_string()), ..Support::default() };
        self.support.get_or_init(|| Support::test(&self.name).unwrap_or_else(none))
    }

    /// Returns the script that deletes the tables, if the tables exist.
    fn deletion(&self) -> String {
        let delete = |family| format!("add table {family} {0}\ndelete table {family} {0}\n", self.name);
        self.support().families.iter().map(delete).collect()
    }

    /// Returns the reason why this host lacks one of the tables.
    pub(super) fn refusal(&self) -> Option<String> {
        self.support().refusal.clone()
    }

    /// Sends a request through the netfilter socket of the namespace. `operation` describes the request in an error.
    fn ask<T>(
        &mut self,
        namespace: &Namespace,
        operation: &'static str,
        request: impl FnOnce(&mut Ruleset) -> io::Result<T>,
    ) -> Result<T, KernelError> {
        let failed = |error: io::Error| KernelError::netlink(operation)(error.into());
        let open = || netns::run_in(&namespace.file, Ruleset::open).and_then(|opened| opened);
        let ruleset = self.ruleset.take().map_or_else(open, Ok).map_err(failed)?;
        request(self.ruleset.insert(ruleset)).map_err(failed)
    }

    fn generation(&mut self, namespace: &Namespace) -> Result<u32, KernelError> {
        self.ask(namespace, "check whether rules in our namespace have changed", Ruleset::generation)
    }

    /// Clears the cached state of a deleted namespace.
    pub(super) fn forget(&mut self) {
        (self.known, self.ruleset) = (None, None);
    }

    /// Returns the content of the table, or `None` if the table does not exist.
    pub(super) fn observe(&mut self, namespace: &Namespace) -> Result<Option<Guard>, KernelError> {
        let generation = self.generation(namespace)?;
        if let Some((_, guard)) = self.known.as_ref().filter(|(of, _)| *of == generation) {
            return Ok(guard.clone());
        }
        let guard = list(&self.name, namespace)?.map(|objects| {
            let found = rules(&objects);
            let same = self.support().listed == found;
            Guard { elements: elements(&objects), altered: (!same).then(|| format!("{} rules and sets", found.len())) }
        });
        self.known = Some((generation, guard.clone()));
        Ok(guard)
    }

    /// Changes the table from `from` to `to` in one transaction. A change of elements needs no run of nft.
    pub(super) fn write(&mut self, namespace: &Namespace, from: Option<&Guard>, to: &Guard) -> Result<(), KernelError> {
        let before = self.generation(namespace)?;
        self.known = None;
        let has_sets = self.support().families.contains(&"bridge");
        let intact = from.filter(|from| has_sets && from.altered.is_none());
        match intact.and_then(|from| messages::changes(&self.name, &from.elements, &to.elements)) {
            Some(changes) => self.ask(namespace, "change our guard table", |rules| rules.commit_to_bridge(changes))?,
            None => self.replace(namespace, has_sets.then_some(to))?,
        }
        // If our write was the only change, the new content is known without a listing.
        let after = self.generation(namespace)?;
        if after == before.wrapping_add(1) || !has_sets {
            self.known = Some((after, Some(to.clone())));
        }
        Ok(())
    }

    fn replace(&self, namespace: &Namespace, guard: Option<&Guard>) -> Result<(), KernelError> {
        let Support { script, gap, .. } = self.support();
        let elements = guard.map(|guard| additions(&self.name, guard, gap.is_none()));
        let script = self.deletion() + script + &elements.unwrap_or_default();
        let written = namespace.enter(|| nft("write our guard table", &["-f", "-"], Some(&script)))?;
        written.map(drop).ok_or_else(|| KernelError::Nft {
            operation: "write our guard table".to_owned(),
            stderr: "No such file or directory: a set is missing".to_owned(),
        })
    }

    /// Deletes both tables.
    pub(super) fn remove(&mut self, namespace: &Namespace) -> Result<(), KernelError> {
        self.forget();
        let script = self.deletion();
        namespace.enter(|| nft("delete our guard table", &["-f", "-"], Some(&script))).map(drop)
    }

    /// Returns the number of dropped frames for each kind of forgery: `nft list counters table bridge NAME`.
    pub(super) fn dropped(&mut self, namespace: &Namespace) -> Result<BTreeMap<String, u64>, KernelError> {
        let name = self.name.clone();
        let counters = self.ask(namespace, "read the guard's counters", |rules| rules.bridge_counters(&name))?;
        let forged = |(name, packets): (String, u64)| Some((name.strip_prefix("forged_")?.to_owned(), packets));
        Ok(counters.into_iter().filter_map(forged).collect())
    }
}

/// Returns the table's objects in the order of nft, without elements and counters.
fn rules(objects: &[Value]) -> Vec<Value> {
    let ours = objects.iter().filter(|object| object.get("counter").is_none());
    let without_elements = |object: &Value| {
        let mut object = normal(object);
        for kind in ["set", "map"] {
            if let Some(set) = object.get_mut(kind).and_then(Value::as_object_mut) {
                set.remove("elem");
            }
        }
        object
    };
    ours.map(without_elements).collect()
}

fn set_of(name: &str) -> Option<Set> {
    Set::ALL.into_iter().find(|set| set.name() == name)
}

/// Returns whether the elements of the set end with the target address of a neighbour advertisement. nft reads and
/// prints this address as a number.
fn has_targets(set: Set) -> bool {
    matches!(set, Set::OwnTargets | Set::Targets)
}

fn elements(objects: &[Value]) -> BTreeSet<(Set, Vec<String>)> {
    let mut found = BTreeSet::new();
    for object in objects {
        let Some(listed) = object.get("set").or_else(|| object.get("map")) else { continue };
        let Some(set) = listed["name"].as_str().and_then(set_of) else { continue };
        for element in listed["elem"].as_array().into_iter().flatten() {
            let mut parts = parts(element);
            if has_targets(set)
                && let Some(last) = parts.last_mut()
            {
                *last = target(last);
            }
            found.insert((set, parts));
        }
    }
    found
}

/// Returns the parts of an element. An element is a single value, several joined values, or a key with its value in a
/// map.
fn parts(element: &Value) -> Vec<String> {
    match element {
        Value::Array(pair) => pair.iter().flat_map(parts).collect(),
        Value::Object(object) => {
            let concat = object.get("concat").and_then(Value::as_array).into_iter().flatten().flat_map(parts);
            let chain = object.get("goto").and_then(|goto| goto["target"].as_str()).map(str::to_owned);
            concat.chain(chain).collect()
        }
        // nft and Rust format some IPv6 addresses differently.
        Value::String(text) => vec![text.parse::<IpAddr>().map_or_else(|_| text.clone(), |a| a.to_string())],
        other => vec![other.to_string()],
    }
}

/// Converts the target address of an advertisement from nft's number. nft prints small numbers in decimal.
fn target(shown: &str) -> String {
    let number = match shown.strip_prefix("0x") {
        Some(digits) => u128::from_str_radix(digits, 16),
        None => shown.parse(),
    };
    number.map_or_else(|_| shown.to_owned(), |bits| Ipv6Addr::from(bits).to_string())
}

/// Returns the script that adds the elements of a guard. `raw_targets`: true if the table has [`TARGET_RULES`].
fn additions(table: &str, guard: &Guard, raw_targets: bool) -> String {
    let (mut by_set, mut script) = (BTreeMap::<Set, Vec<String>>::new(), String::new());
    for (set, parts) in &guard.elements {
        by_set.entry(*set).or_default().push(element(*set, parts, raw_targets));
    }
    for (set, texts) in by_set {
        for chunk in texts.chunks(MAX_ELEMENTS) {
            // Writing to a string cannot fail.
            let _ = writeln!(script, "add element bridge {table} {} {{ {} }}", set.name(), chunk.join(", "));
        }
    }
    script
}

/// Formats an element for nft.
fn element(set: Set, parts: &[String], raw_targets: bool) -> String {
    let quoted = |name: &String| format!("\"{name}\"");
    match (set, parts) {
        (Set::Interfaces, [port, chain]) => format!("\"{port}\" : goto {chain}"),
        (Set::Networks, [port, vni]) => format!("\"{port}\" : {vni}"),
        (Set::OwnTargets | Set::Targets, [of, target]) if raw_targets => {
            let bits = target.parse::<Ipv6Addr>().map_or(0, u128::from);
            let of = if set == Set::OwnTargets { quoted(of) } else { of.clone() };
            format!("{of} . 0x{bits:032x}")
        }
        (Set::Leased4 | Set::Leased6 | Set::Targets, parts) => parts.join(" . "),
        (_, [port, rest @ ..]) => {
            std::iter::once(quoted(port)).chain(rest.iter().cloned()).collect::<Vec<_>>().join(" . ")
        }
        (_, []) => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a guard with this number of elements in each set.
    fn guard(numbers: std::ops::Range<u16>) -> Guard {
        let mut guard = Guard::default();
        for number in numbers {
            let [high, low] = number.to_be_bytes();
            let (port, mac) = (format!("v{number:x}"), format!("02:42:0a:00:{high:02x}:{low:02x}"));
            let (v4, v6) = (format!("10.0.{high}.{low}"), format!("fd00::1:{number:x}"));
            guard.elements.extend(Set::ALL.map(|set| {
                let parts: &[&str] = match set {
                    Set::Interfaces => &[&port, "guarded"],
                    Set::Networks => &[&port, "65537"],
                    Set::Routers => &[&port],
                    Set::Stations => &[&port, &mac],
                    Set::Own4 => &[&port, &mac, &v4],
                    Set::Own6 => &[&port, &mac, &v6],
                    Set::Leased4 => &["65537", &v4],
                    Set::Leased6 | Set::Targets => &["65537", &v6],
                    Set::OwnTargets => &[&port, &v6],
                };
                (set, parts.iter().map(|part| (*part).to_owned()).collect())
            }));
        }
        guard
    }

    #[test]
    fn nft_lists_the_elements_that_netlink_has_changed() {
        let (namespace, mut table) = (Namespace::unnamed().unwrap(), GuardTable::new("pontoon".to_owned()));
        let mut from = None;
        for to in [guard(0..4), guard(2..1_200), guard(0..0)] {
            table.write(&namespace, from.as_ref(), &to).unwrap();
            table.forget();
            from = table.observe(&namespace).unwrap();
            assert_eq!(from, Some(to));
        }
        let kinds = pontoon_rules::guard::FORGERY_KINDS.map(|kind| (kind.to_owned(), 0));
        assert_eq!(table.dropped(&namespace).unwrap(), kinds.into());
    }

    #[test]
    fn a_refused_change_changes_nothing() {
        let (namespace, mut table) = (Namespace::unnamed().unwrap(), GuardTable::new("pontoon".to_owned()));
        table.write(&namespace, None, &guard(0..2)).unwrap();
        table.write(&namespace, Some(&guard(1..3)), &guard(5..6)).unwrap_err();
        assert_eq!(table.observe(&namespace).unwrap(), Some(guard(0..2)));
    }
}

//! The log of refused connections.

use pontoon_model::id::Epoch;
use pontoon_model::object::{Lease, LeaseState};

use super::*;
use crate::features::policy::merge_drops;
use crate::features::policy::suggested::{add_labels, wide_warning};

const NOW: u64 = 100_000;
const C1: [u8; 6] = [2, 0x42, 10, 0, 1, 3];
const C240: [u8; 6] = [2, 0x42, 10, 0, 1, 242];
const HOST_LINK: [u8; 6] = [2, 0x42, 10, 0, 1, 10];
const UNKNOWN: [u8; 6] = [2, 0, 0, 0, 0, 9];

/// Returns the kernel's key for a port of TCP.
fn key(from: [u8; 6], to: [u8; 6], port: u16, is_host_process: bool) -> RefusalKey {
    let origin = (2 * 65_537 + u32::from(is_host_process)).to_ne_bytes();
    RefusalKey::decode(&[&origin[..], &from, &[0; 2], &to, &[0, 0, 6, 0, 0, 0], &port.to_be_bytes()].concat()).unwrap()
}

fn following(state: &State) -> DropLog {
    let mut log = DropLog::default();
    log.follow(state, ME, &ContainerFacts::default(), Timestamp(NOW));
    log
}

/// Takes ten packets for each key. So many packets wait for no name.
fn take(log: &mut DropLog, state: &State, keys: impl IntoIterator<Item = RefusalKey>) {
    let kernel = Vec::from_iter(keys.into_iter().map(|key| (key, Refusal { packets: 10, last: Timestamp(NOW) })));
    assert!(log.take(state, &kernel, Timestamp(NOW)));
}

fn list(log: &DropLog, state: &State) -> (Vec<v1::PolicyDrop>, bool) {
    log.list(&policy_of(state), Timestamp(NOW))
}

/// Returns the names of the client and the server of a new refusal.
fn names(mut log: DropLog, state: &State, key: RefusalKey) -> [String; 2] {
    take(&mut log, state, [key]);
    let drop = list(&log, state).0.remove(0);
    [drop.from, drop.to].map(|party| party.unwrap().name)
}

#[test]
fn a_refusal_names_hosts_outside_clients_and_groups() {
    let mut state = policed(1, "audit");
    add_link(&mut state);

    for (key, expected) in [
        (key(HOST_LINK, C1, 80, true), ["host", "c1"]),
        (key(HOST_LINK, C1, 80, false), ["outside", "c1"]),
        (key(C1, HOST_LINK, 80, false), ["c1", "host"]),
        (key(UNKNOWN, [1, 0, 0x5e, 0, 0, 1], 80, false), ["02:00:00:00:00:09", "multicast"]),
    ] {
        assert_eq!(names(following(&state), &state, key), expected);
    }
}

#[test]
fn a_removed_container_keeps_its_name_for_five_seconds() {
    for (later_ms, name) in [(4999, "c240"), (5000, "02:42:0a:00:01:f2")] {
        let mut state = policed(1, "audit");
        let mut log = following(&state);
        state.endpoints.remove(&EndpointId(240));
        state.reindex();

        log.follow(&state, ME, &ContainerFacts::default(), Timestamp(NOW + later_ms));
        assert_eq!(names(log, &state, key(C1, C240, 80, false)), ["c1", name]);
    }
}

#[test]
fn packets_from_before_the_lease_do_not_belong_to_a_running_container() {
    for (phase, lease_state, later_ms, name) in [
        (EndpointState::Active, LeaseState::Active, 5000, "c240"),
        (EndpointState::Active, LeaseState::Active, 5001, "02:42:0a:00:01:f2"),
        (EndpointState::Stopped, LeaseState::Kept, 5001, "c240"),
    ] {
        let mut state = policed(1, "audit");
        let server = state.endpoints.get_mut(&EndpointId(240)).unwrap();
        server.state = phase;
        let lease = Lease {
            network: NET,
            address: server.addresses[0],
            epoch: Epoch(1),
            state: lease_state,
            endpoint: Some(server.id),
            node: Some(server.node),
            name: server.name.clone(),
            since: Timestamp(NOW + later_ms),
            reserved_for: None,
            previous: Vec::new(),
        };
        state.leases.insert((NET, lease.address), lease);

        assert_eq!(names(following(&state), &state, key(C1, C240, 80, false)), ["c1", name]);
    }
}

#[test]
fn a_refusal_waits_for_a_name_for_five_seconds_or_ten_packets() {
    let state = policed(1, "audit");

    for (age_ms, packets, total) in [(4999, 9, None), (5000, 9, Some(9)), (0, 10, Some(10))] {
        let mut log = following(&state);
        let kernel = [(key(UNKNOWN, C1, 80, false), Refusal { packets, last: Timestamp(NOW - age_ms) })];
        assert_eq!(log.take(&state, &kernel, Timestamp(NOW)), total.is_some());
        assert_eq!(log.totals.get(&NET).copied(), total);
    }
}

#[test]
fn a_refusal_counts_once_after_a_restart_and_ends_after_a_day() {
    let state = policed(1, "audit");
    let mut earlier = following(&state);
    take(&mut earlier, &state, [key(C1, C240, 80, false)]);

    let mut log = DropLog::restore(&earlier.save());
    take(&mut log, &state, [key(C1, C240, 80, false)]);
    assert_eq!(list(&log, &state), list(&earlier, &state));

    let end = NOW + 86_400_000;
    assert_eq!([end - 1, end].map(|at| log.list(&policy_of(&state), Timestamp(at)).0.len()), [1, 0]);

    log.take(&state, &[], Timestamp(end));
    assert_eq!(log.save(), DropLog::default().save());
}

#[test]
fn a_list_is_cut_at_128_ports_and_at_1024_pairs() {
    let state = policed(1, "audit");

    for (clients, ports, expected) in [(1, 127, (127, false)), (1, 129, (128, true)), (1025, 1, (1024, true))] {
        let macs = (0..clients).map(u16::to_be_bytes).map(|[high, low]| [2, 0, 0, 0, high, low]);
        let mut log = following(&state);
        take(&mut log, &state, macs.flat_map(|mac| (1..=ports).map(move |port| key(mac, C1, port, false))));

        let (drops, is_cut) = list(&log, &state);
        assert_eq!((drops.len(), is_cut), expected);
    }
}

#[test]
fn a_suggestion_omits_allowed_ports_and_counts_unknown_clients() {
    let mut state = policed(1, "audit");
    set_label(&mut state, 240, ALLOW_LABEL, "c1:80; other:81");
    let mut log = following(&state);
    take(&mut log, &state, [(C1, 80), (C1, 81), (UNKNOWN, 82)].map(|(from, port)| key(from, C240, port, false)));

    let [from, to, ports] = ["name=c1", "name=c240", "81/tcp"].map(|text| vec![text.to_owned()]);
    let rule = v1::PolicyRule { network: NET.0, from, to, ports, ..<_>::default() };
    assert_eq!(suggestions(&policy_of(&state), &list(&log, &state).0), (vec![rule], 1));
}

#[test]
fn the_lists_of_all_hosts_merge_into_at_most_4096_refusals() {
    let drop = |packets, age_ms, allowed| v1::PolicyDrop { packets, age_ms, allowed, ..<_>::default() };
    assert_eq!(merge_drops([drop(3, 10, true), drop(5, 20, false)]), (vec![drop(5, 10, true)], false));

    for (count, is_cut) in [(4096, false), (4097, true)] {
        let merged = merge_drops((0..count).map(|port| v1::PolicyDrop { port: port.to_string(), ..<_>::default() }));
        assert_eq!((merged.0.len(), merged.1), (4096, is_cut));
    }
}

#[test]
fn a_suggested_label_keeps_its_rules_and_a_host_needs_a_command() {
    let mut state = policed(1, "audit");
    add_link(&mut state);
    set_label(&mut state, 240, ALLOW_LABEL, "other:81");
    let mut log = following(&state);
    take(&mut log, &state, [key(C1, C240, 80, false), key(C1, HOST_LINK, 22, false)]);

    let mut answer = v1::ListDropsResponse { drops: list(&log, &state).0, ..<_>::default() };
    add_labels(&policy_of(&state), &mut answer);

    let value = "other:81; name=c1:80/tcp".to_owned();
    assert_eq!(
        answer.suggested_labels,
        [v1::SuggestedLabel { containers: vec!["c240".into()], key: ALLOW_LABEL.into(), value }]
    );
    assert_eq!(Vec::from_iter(answer.suggestions_beside_labels.iter().flat_map(|rule| &rule.to)), ["host"]);
}

#[test]
fn a_server_with_a_generated_name_is_suggested_as_any_with_a_warning() {
    let mut state = policed(1, "audit");
    let server = state.endpoints.get_mut(&EndpointId(240)).unwrap();
    server.name = "gifted_sanderson".into();
    server.aliases.clear();
    state.reindex();
    let mut log = following(&state);
    take(&mut log, &state, [key(C1, C240, 80, false)]);

    let drops = list(&log, &state).0;
    let (suggestions, _) = suggestions(&policy_of(&state), &drops);
    assert_eq!(suggestions[0].to, ["any"]);

    let warning = wide_warning(&v1::ListDropsResponse { drops, suggestions, ..<_>::default() });
    assert!(warning.is_some_and(|text| text.contains("gifted_sanderson")));
}

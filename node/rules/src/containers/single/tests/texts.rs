//! The advice on waiting containers, and the events about copies that have served at once.

use super::records::{record, roles_of};
use super::*;
use crate::containers::single::history::{Served, Successor};
use crate::containers::single::own::OwnContainer;
use crate::containers::single::rival::Phase;
use crate::containers::single::{overlaps, shared_name_of, sort_by_reason};

fn successor(node: u64, container: &str, served: Served) -> Successor {
    Successor { node, container: container.to_owned(), served }
}

impl Hosts {
    /// Returns the warnings of the first host, whose container has seen this successor.
    fn warnings_after(&mut self, seen: Option<Successor>) -> String {
        self.change(1, |roles, _| roles.containers.get_mut("db").unwrap().history.successor = seen);
        self.warnings(1)
    }
}

#[test]
fn the_advice_beside_a_serving_copy_depends_on_whether_the_waiting_one_is_stale() {
    for (hosts, cure) in [
        (Hosts::with_stale_copy(), "this copy lacks the other one's writes"),
        (Hosts::with_standby(2), "keep both copies"),
    ] {
        assert!(hosts.warnings(1).contains(cure), "{}", hosts.warnings(1));
    }
}

#[test]
fn a_stale_copy_without_a_holder_names_its_successor_if_it_knows_one() {
    let mut hosts = Hosts::with_stale_copy();
    hosts.remove(2, "db");
    hosts.settle();
    assert!(hosts.warnings(1).contains("it has lost its role to db on node2"), "{}", hosts.warnings(1));

    let warnings = hosts.warnings_after(None);
    assert!(warnings.contains("it may have lost its role to another copy"), "{warnings}");
}

#[test]
fn the_end_of_a_dead_holder_is_known_only_from_a_later_record_of_that_holder() {
    let mut hosts = Hosts::new(2);
    hosts.now = Timestamp(5_000);
    hosts.start(2);
    hosts.start(1);
    hosts.host(2).outage = Some(Outage::HostDown);

    for (seen, is_known) in [
        (successor(2, "db", Served::Until(9_000)), true),
        (successor(2, "db", Served::Until(1_000)), false),
        (successor(2, "other", Served::Until(9_000)), false),
        (successor(3, "db", Served::Until(9_000)), false),
    ] {
        let warnings = hosts.warnings_after(Some(seen));
        assert_eq!(!warnings.contains("up to the end of its host's answers"), is_known, "{warnings}");
    }
}

#[test]
fn a_waiting_copy_on_a_living_host_gives_the_best_reason() {
    let mut hosts = Hosts::new(3);
    for id in 1..=3 {
        hosts.start(id);
    }

    let view = hosts.view(1);
    let mut copies = Vec::from_iter(view.endpoints.values());
    sort_by_reason(&view, &mut copies, &[NodeId(2)].into());
    assert_eq!(Vec::from_iter(copies.iter().map(|copy| copy.node.0)), [3, 2, 1]);
}

#[test]
fn two_copies_leave_a_trace_only_if_their_times_overlap() {
    let serving = |served| record(Phase::Serving, 1).served(served);
    let displaced =
        |end| OwnContainer { may_have_overlapped: true, ..record(Phase::Waiting, 3).served(Served::Until(end)) };

    for (earlier, rival, expected) in [
        (serving(Served::Since(5_000)), Served::Until(6_000), Some("until 1970-01-01T00:00:06Z")),
        (serving(Served::Since(5_000)), Served::Until(5_000), None),
        (serving(Served::Since(5_000)), Served::Until(4_000), None),
        (displaced(6_000), Served::Since(5_000), Some("from 1970-01-01T00:00:05Z to 1970-01-01T00:00:06Z")),
        (displaced(5_000), Served::Since(5_000), None),
        (serving(Served::Until(6_000)), Served::Since(5_000), None),
    ] {
        let mut stale = record(Phase::Waiting, 3).stale();
        stale.history.successor = Some(successor(2, "db", rival));
        let [before, after] = [earlier, stale].map(|own| roles_of([("db", own)]));

        let found = overlaps(&Hosts::new(2).view(1), NodeId(1), &before, &after, Timestamp(9_000));
        let times = found.first().and_then(|(_, text)| text.split_once("both served ")?.1.split(',').next());
        assert_eq!(times, expected, "{before:?} {rival:?}");
    }
}

#[test]
fn the_evidence_of_a_shared_name_lists_its_containers() {
    let mut hosts = Hosts::new(2);
    hosts.deploy(1, "shop", "shop-db-1", &[]);
    hosts.deploy(2, "main", "chosen", &[]);

    let view = hosts.view(1);
    let evidence = shared_name_of(&view, &view.endpoints[&EndpointId(1)], "db").unwrap();
    let expected = "the name db on network net1 leads to chosen on node2 and shop-db-1 on node1, although";
    assert!(evidence.starts_with(expected), "{evidence}");
}

//! Comparisons that follow the changes, against those of the whole table.

use pontoon_model::state::ObjectKey;
use proptest::prelude::*;

use super::*;

/// A change of the table or of the log. A number selects a row.
#[derive(Debug, Clone)]
enum Change {
    Run(u8),
    Label(usize, u8),
    Stop(usize),
    Remove(usize),
    Report,
    /// Exchanges the table with another version of it. The log then has rows that this table has never had.
    Exchange,
}

fn any_change() -> impl Strategy<Value = Change> {
    prop_oneof![
        3 => (0..6_u8).prop_map(Change::Run),
        2 => (any::<usize>(), 0..3_u8).prop_map(|(row, value)| Change::Label(row, value)),
        1 => any::<usize>().prop_map(Change::Stop),
        1 => any::<usize>().prop_map(Change::Remove),
        3 => Just(Change::Report),
        1 => Just(Change::Exchange),
    ]
}

impl Change {
    /// Makes the change, if it is possible. Returns the changed objects of the log.
    fn apply(self, site: &mut Site, other: &mut Table) -> Vec<ObjectKey> {
        let rows = Vec::from_iter(site.holding().rows().map(|row| row.endpoint.clone()));
        let row = |number: usize| rows.get(number % rows.len().max(1));

        let event = match self {
            Self::Run(number) => site.try_run(0, &format!("c{number}"), ANY).and(None),
            Self::Label(number, value) => row(number).map(|own| {
                Event::Labelled(Workload::of(own, [("pontoon.group".to_owned(), value.to_string())].into(), false))
            }),
            Self::Stop(number) => row(number).and_then(|own| own.engine_id.clone()).map(Event::Stopped),
            Self::Remove(number) => row(number).map(|own| Event::Removed(own.id)),
            Self::Report => {
                let Some(report) = site.next_report(0) else { return Vec::new() };
                return site.world.apply(Command::ReportContainers(report)).changes;
            }
            Self::Exchange => {
                std::mem::swap(&mut site.tables[0], other);
                None
            }
        };

        if let Some(event) = event {
            site.step(0, event);
        }
        Vec::new()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_comparison_that_follows_the_changes_finds_the_rows_that_a_whole_one_finds(
        rounds in prop::collection::vec(prop::collection::vec(any_change(), 1..4), 1..30),
    ) {
        let mut site = Site::new(1, "10.0.0.0/24");
        let mut other = site.tables[0].clone();
        let mut comparison = Comparison::default();
        let network = site.network.id;
        let node = site.nodes[0];

        for round in rounds {
            let changes = Vec::from_iter(round.into_iter().flat_map(|change| change.apply(&mut site, &mut other)));
            let replica = &site.world.state;
            let outdated = comparison.clone();
            comparison = comparison.next(&site.tables[0], replica, node, Some(&changes));

            for table in [&site.tables[0], &other] {
                let holding = &table.holdings[&network];
                let whole = Comparison::default().differing(holding, replica, network, node);
                prop_assert_eq!(&comparison.differing(holding, replica, network, node), &whole);
                prop_assert_eq!(&outdated.differing(holding, replica, network, node), &whole);
            }
        }
    }
}

/// Each other row of the replica has a difference that no change announces, so each visit of a row would show.
#[test]
fn the_report_of_a_new_container_visits_no_other_row() {
    let mut site = Site::new(1, "10.0.0.0/24");
    for number in 0..30 {
        site.run(0, &format!("c{number}"));
        site.report(0);
    }
    let node = site.nodes[0];
    let comparison = Comparison::default().next(&site.tables[0], &site.world.state, node, None);

    let new = site.run(0, "new");
    let table = &site.tables[0];
    let mut replica = site.world.state.clone();
    replica.endpoints.values_mut().for_each(|endpoint| endpoint.aliases.push("unannounced".to_owned()));

    let visited = |changes| {
        let reports = table.unreported_after(&comparison.next(table, &replica, node, changes), &replica, node);
        Vec::from_iter(reports.iter().flat_map(|report| &report.rows).map(|row| row.endpoint.id))
    };
    assert_eq!(visited(Some(&[])), [new.id]);
    assert_eq!(visited(None).len(), 31);
}

#[test]
fn a_comparison_visits_only_a_removed_row_and_a_row_that_the_log_has_changed() {
    let mut site = Site::new(1, "10.0.0.0/24");
    let [removed, changed, _] = ["a", "b", "c"].map(|name| site.run(0, name));
    site.report(0);
    let node = site.nodes[0];
    let earlier = Comparison::default().next(&site.tables[0], &site.world.state, node, None);

    site.remove(0, &removed);
    let mut replica = site.world.state.clone();
    replica.endpoints.values_mut().for_each(|endpoint| endpoint.aliases.push("differs".to_owned()));

    let comparison = earlier.next(&site.tables[0], &replica, node, Some(&[ObjectKey::Endpoint(changed.id)]));
    assert_eq!(comparison.index(), replica.applied_index);
    assert_eq!(comparison.differing(site.holding(), &replica, site.network.id, node), [removed.id, changed.id].into());
}

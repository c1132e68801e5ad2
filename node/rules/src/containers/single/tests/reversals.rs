//! The file with the table and the roles goes back in time, and the log has the later rows.

use pontoon_model::block::Block;

use super::past::DB;
use super::*;
use crate::containers::table::Context;

impl Hosts {
    /// Gives a host earlier roles, and lets it catch up with its rows.
    fn revert(&mut self, id: u64, earlier: &Roles) {
        self.change(id, |roles, logged| {
            roles.clone_from(earlier);
            roles.catch_up(logged);
        });
    }

    /// Removes the service [`DB`] from the first host, which takes over from the dead second host with new volumes.
    fn take_over_with_new_volumes(&mut self) {
        self.remove(1, "shop-db");
        self.host(2).outage = Some(Outage::HostDown);
        self.start_with(1, DB, &[101]);
        self.choose_named(1, "shop-db");
        self.boot(2);
        self.settle();
    }
}

/// Returns a replica that has taken this number of reports from the first host.
fn with_reports(mut replica: State, reports: u64) -> State {
    let block = Block { reports, ..replica.block(NETWORK, NodeId(1)) };
    replica.blocks.insert((NETWORK, NodeId(1)), block);
    replica
}

/// Returns a table that knows of this number of reports.
fn counting(mut table: Table, reports: u64) -> Table {
    Arc::make_mut(table.holdings.get_mut(&NETWORK).unwrap()).stock.reports = reports;
    table
}

fn context(replica: &State) -> Context<'_> {
    Context { replica, me: NodeId(1), now: Timestamp(0), random: 0, has_absent_hosts: false }
}

#[test]
fn a_reversal_does_not_make_a_new_copy_stale() {
    for was_removed in [false, true] {
        let mut hosts = Hosts::with_stale_volumes(&[10]);
        if was_removed {
            hosts.remove(1, "shop-db");
        }
        let earlier = hosts.hosts[&1].roles.clone();
        hosts.take_over_with_new_volumes();

        hosts.revert(1, &earlier);
        hosts.settle();
        assert_eq!(hosts.serving(), [1]);

        hosts.remove(1, "shop-db");
        hosts.start_with(1, DB, &[10]);
        assert!(hosts.serving().is_empty(), "the old volume is still stale");
    }
}

#[test]
fn a_reversal_does_not_let_a_stale_copy_serve_during_a_deployment_of_the_chosen_one() {
    let mut hosts = Hosts::with_stale_volumes(&[10]);
    let earlier = hosts.hosts[&2].roles.clone();
    hosts.choose_named(1, "shop-db");
    hosts.remove(1, "shop-db");
    hosts.settle();

    hosts.revert(2, &earlier);
    hosts.settle();
    assert!(hosts.serving().is_empty());
}

#[test]
fn a_renamed_project_keeps_the_role_through_a_reversal() {
    let mut hosts = Hosts::new(1);
    hosts.deploy_with(1, "a", &[10]);
    let earlier = hosts.hosts[&1].roles.clone();
    hosts.own_rows(1).clear();
    hosts.deploy_with(1, "b", &[10]);

    hosts.revert(1, &earlier);
    hosts.settle();
    assert_eq!(hosts.serving(), [1]);
}

#[test]
fn a_reversal_ends_no_role_of_another_database() {
    let mut hosts = Hosts::new(1);
    hosts.start_with(1, ["shop", "cache"], &[10]);
    let earlier = hosts.hosts[&1].roles.clone();
    hosts.own_rows(1).clear();
    hosts.start_with(1, DB, &[20]);

    hosts.revert(1, &earlier);
    assert!(hosts.hosts[&1].roles.serves("shop-cache"));
}

#[test]
fn roles_that_are_as_new_as_the_log_stay() {
    let mut hosts = Hosts::with_stale_volumes(&[10]);
    let earlier_rows = hosts.table(1);
    hosts.choose_named(1, "shop-db");
    let chosen = hosts.hosts[&1].roles.clone();

    for logged in [earlier_rows, hosts.table(1)] {
        let mut roles = chosen.clone();
        roles.catch_up(&logged);
        assert_eq!(roles, chosen);
    }
}

#[test]
fn the_log_brings_back_no_former_name_of_a_container() {
    let mut hosts = Hosts::new(1);
    hosts.start(1);
    let logged = hosts.table(1);
    hosts.own_rows(1)[0].endpoint.name = "renamed".to_owned();
    hosts.settle();

    let mut roles = hosts.hosts[&1].roles.clone();
    roles.catch_up(&logged);
    assert_eq!(roles, hosts.hosts[&1].roles);
}

#[test]
fn only_a_table_that_has_missed_reports_catches_up() {
    let mut hosts = Hosts::with_stale_volumes(&[10]);
    let replica = with_reports(hosts.view(1), 5);

    for (counted, is_reverted) in [(5, false), (4, false), (3, true)] {
        let mut table = counting(hosts.table(1), counted);
        assert_eq!(hosts.hosts[&1].roles.after_reversal(context(&replica), &mut table).is_some(), is_reverted);
    }

    let mut lost = Table::default();
    assert!(Roles::default().after_reversal(context(&replica), &mut lost).is_some_and(|roles| !roles.is_empty()));
    assert_eq!(lost.holdings[&NETWORK].stock.reports, 5);
}

#[test]
fn the_loss_of_one_report_does_not_let_a_stale_copy_serve() {
    let mut hosts = Hosts::new(2);
    hosts.start_with(1, DB, &[10]);
    hosts.start_with(2, DB, &[20]);
    let earlier_roles = hosts.hosts[&1].roles.clone();
    let mut earlier_table = counting(hosts.table(1), 4);

    hosts.choose_named(2, "shop-db");
    hosts.remove(2, "shop-db");
    hosts.settle();

    let replica = with_reports(hosts.view(1), 5);
    let mut counted = counting(earlier_table.clone(), 5);
    assert_eq!(earlier_roles.after_reversal(context(&replica), &mut counted), None);

    let restored = earlier_roles.after_reversal(context(&replica), &mut earlier_table);
    hosts.change(1, |roles, _| *roles = restored.unwrap_or(earlier_roles));
    hosts.settle();
    assert!(hosts.serving().is_empty());
}

#[test]
fn a_report_without_an_answer_takes_no_choice_back() {
    let mut hosts = Hosts::with_stale_volumes(&[10]);
    let replica = with_reports(hosts.view(1), 5);
    hosts.choose_named(1, "shop-db");

    let mut table = counting(hosts.table(1), 4);
    assert_eq!(hosts.hosts[&1].roles.after_reversal(context(&replica), &mut table), None);
}

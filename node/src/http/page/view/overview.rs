//! The first page.

use maud::{Markup, html};

use super::PageView;
use super::parts::{LinkTo, counted, facts, fold, section, tally, time};
use crate::http::page::inventory::{Badge, NetworkItem, ServiceItem, SubnetUsage, Tone};
use crate::http::page::route::Screen;

impl PageView<'_> {
    pub(super) fn overview(&self) -> Markup {
        html! {
            (self.totals())
            (self.map())
            (self.events())
            (self.drops(|_| true, |_| true))
            (self.cluster())
            (self.tasks())
        }
    }

    pub(super) fn no_cluster(&self) -> Markup {
        let commands = html! {
            p { code { "pontoon init" } " creates a cluster on this host." }
            p {
                code { "pontoon join TOKEN" } " joins a cluster. "
                code { "pontoon token create" } " prints a token there."
            }
        };
        html! { (section("No cluster", commands)) (self.tasks()) }
    }

    /// Renders the number of objects of each kind, with their conditions.
    fn totals(&self) -> Markup {
        let inventory = self.inventory;
        let hosts = Vec::from_iter(inventory.hosts.iter().map(|host| &host.badge));
        let networks = Vec::from_iter(inventory.networks.iter().map(network_condition));
        let services = Vec::from_iter(inventory.services.iter().map(service_condition));
        let containers = Vec::from_iter(inventory.containers.iter().map(|container| &container.badge));

        html! {
            ul.totals id="totals" {
                (total(Screen::Hosts, &counted(hosts.len(), "host"), tally(hosts)))
                (total(Screen::Networks, &counted(networks.len(), "network"), tally(&networks)))
                (total(Screen::Services, &counted(services.len(), "service"), tally(&services)))
                (total(Screen::Containers, &counted(containers.len(), "container"), tally(containers)))
            }
        }
    }

    /// Renders the quorum, with the facts of Raft folded away.
    fn cluster(&self) -> Markup {
        let status = self.status;
        let leader = self.inventory.host(status.leader);
        let voters = counted(status.members.iter().filter(|member| member.voter).count(), "voter");
        let margin = match (leader, status.tolerates) {
            (None, _) => "not reached now".to_owned(),
            (_, 0) => "none may fail".to_owned(),
            (_, more) => format!("{more} more may fail"),
        };

        let facts = facts(&[
            ("Leader", &html! { @if let Some(leader) = leader { (LinkTo::Host(&leader.node.name)) } @else { "none" } }),
            ("Term", &status.term),
            ("Applied", &html! { "index " (status.applied_index) ", written " (time(status.applied_ms)) }),
            ("Cluster", &status.cluster_id),
            ("This node", &LinkTo::Host(self.node)),
        ]);
        fold("cluster", &format!("A change of the cluster needs {} of {voters}; {margin}", status.quorum), facts)
    }
}

fn total(screen: Screen, count: &str, conditions: Markup) -> Markup {
    html! { li { a href=(screen.link(&[])) { (count) } p.row { (conditions) } } }
}

/// Returns the condition of the network's fullest subnet.
fn network_condition(network: &NetworkItem) -> Badge {
    let worst = network.usage.iter().filter_map(SubnetUsage::shortage).min();
    worst.unwrap_or_else(|| Tone::Up.badge("ok"))
}

/// Returns the condition of a service without its numbers, so that the totals can count equal conditions.
fn service_condition(service: &ServiceItem) -> Badge {
    match service.badge.tone {
        Tone::Down => Tone::Down.badge("not ready"),
        Tone::Impaired => Tone::Impaired.badge("partly ready"),
        tone => tone.badge("ready"),
    }
}

//! The first page.

use maud::{Markup, html};

use super::PageView;
use super::parts::{To, counted, facts, fold, section, tally, time};
use crate::http::page::inventory::{Fill, Tone};
use crate::http::page::route::Screen;

impl PageView<'_> {
    pub(super) fn overview(&self) -> Markup {
        html! { (self.totals()) (self.map()) (self.events()) (self.drops(|_| true, |_| true)) (self.cluster()) (self.tasks()) }
    }

    pub(super) fn no_cluster(&self) -> Markup {
        let commands = html! {
            p { code { "pontoon init" } " creates a cluster on this host." }
            p { code { "pontoon join TOKEN" } " joins a cluster. " code { "pontoon token create" } " prints a token there." }
        };
        html! { (section("No cluster", commands)) (self.tasks()) }
    }

    fn totals(&self) -> Markup {
        let all = self.all;
        let shortages = all.networks.iter().map(|item| item.fills.iter().filter_map(Fill::shortage).min());
        let networks = Vec::from_iter(shortages.map(|worst| worst.unwrap_or_else(|| Tone::Up.says("with room"))));
        let services = Vec::from_iter(all.services.iter().map(|item| match item.badge.tone {
            Tone::Down => Tone::Down.says("not ready"),
            Tone::Impaired => Tone::Impaired.says("partly ready"),
            tone => tone.says("ready"),
        }));
        let totals = [
            (Screen::Hosts, counted(all.hosts.len(), "host"), tally(all.hosts.iter().map(|host| &host.badge))),
            (Screen::Networks, counted(networks.len(), "network"), tally(&networks)),
            (Screen::Services, counted(services.len(), "service"), tally(&services)),
            (
                Screen::Containers,
                counted(all.containers.len(), "container"),
                tally(all.containers.iter().map(|of| &of.badge)),
            ),
        ];
        html! {
            ul.totals id="totals" {
                @for (screen, count, conditions) in totals { li { a href=(screen.link(&[])) { (count) } p.row { (conditions) } } }
            }
        }
    }

    fn cluster(&self) -> Markup {
        let (status, leader) = (self.status, self.all.host(self.status.leader));
        let voters = counted(status.members.iter().filter(|member| member.voter).count(), "voter");
        let margin = match (leader, status.tolerates) {
            (None, _) => "not reached now".to_owned(),
            (_, 0) => "none may fail".to_owned(),
            (_, more) => format!("{more} more may fail"),
        };
        let facts = facts(&[
            ("Leader", &html! { @if let Some(leader) = leader { (To::Host(&leader.node.name)) } @else { "none" } }),
            ("Term", &status.term),
            ("Applied", &html! { "index " (status.applied_index) ", written " (time(status.applied_ms)) }),
            ("Cluster", &status.cluster_id),
            ("This node", &To::Host(self.node)),
        ]);
        fold("cluster", &format!("Quorum: {} of {voters}; {margin}", status.quorum), facts)
    }
}

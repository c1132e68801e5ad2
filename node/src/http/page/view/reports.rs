//! Events, policy drops, and the findings of `doctor`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use maud::{Markup, html};
use pontoon_proto::{ShortName, v1};

use super::PageView;
use super::parts::{PAGE_ROWS, To, cells, counted, fold, lines, section, tally, time};
use crate::http::page::inventory::Tone;
use crate::http::page::route::Screen;

/// Number of events or drops on a page with another main subject.
const RECENT_ROWS: usize = 6;

impl PageView<'_> {
    pub(super) fn events(&self) -> Markup {
        let (title, history) = ("Events", &self.reports.events);
        let rows = if self.location.screen == Screen::Events { PAGE_ROWS } else { RECENT_ROWS };
        let table = self.table(title, rows, ["Time", "Event"], history.events.iter().rev().collect(), |event| {
            let tone = Tone::from(event.level());
            let sentence = html! {
                @if tone.is_trouble() { (tone.names(&event.level())) " " }
                @if let Some(to) = subject(event) { a.plain href=(to.address()) { (event.text) } } @else { (event.text) }
            };
            cells![time(event.time_ms), sentence]
        });
        let limits = html! {
            @if history.omitted > 0 {
                "The command pontoon events has " (counted(history.omitted as usize, "older event")) "."
            } @else {
                "This node records events since " (time(history.known_since_ms)) "."
            }
        };
        section(title, html! { (table) p.more { small { (limits) } } (gaps("events", &history.warnings)) })
    }

    /// Renders the drops of the selected parties on the selected networks, or nothing if no such network has a policy.
    pub(super) fn drops(&self, is_on: impl Fn(&str) -> bool, is_party: impl Fn(&v1::Party) -> bool) -> Markup {
        let lists = self.reports.drops.iter().flat_map(|lists| lists.iter());
        let lists = Vec::from_iter(lists.filter(|(_, list)| is_on(&list.network_name)));
        let mut drops = Vec::new();
        for (asked_ms, list) in &lists {
            let wanted = list.drops.iter().filter(|drop| drop.from.iter().chain(&drop.to).any(&is_party));
            drops.extend(wanted.map(|drop| (asked_ms.saturating_sub(drop.age_ms), list, drop)));
        }
        drops.sort_by_key(|(time_ms, ..)| Reverse(*time_ms));
        let (title, headings) = ("Policy drops", ["Latest", "State", "From", "To", "Port", "Network", "Packets"]);
        let table = self.table(title, RECENT_ROWS, headings, drops, |(time_ms, list, drop)| {
            let badge = match list.mode() {
                _ if drop.allowed => Tone::Idle.says("allowed now"),
                v1::PolicyMode::Enforce => Tone::Impaired.says("refused"),
                _ => Tone::Idle.says("passes in audit"),
            };
            let (from, to) = (self.party(drop.from.as_ref()), self.party(drop.to.as_ref()));
            cells![time(time_ms), badge, from, to, drop.port, To::Network(&list.network_name), drop.packets]
        });
        let content = html! { (table) (gaps("drops", lists.iter().flat_map(|(_, list)| &list.warnings))) };
        html! { @if !lists.is_empty() { (section(title, content)) } }
    }

    fn party(&self, party: Option<&v1::Party>) -> Markup {
        let Some(v1::Party { name, node_name, .. }) = party else { return html! {} };
        let exists = self.all.containers.iter().any(|item| item.name == *name && item.host == *node_name);
        html! {
            @if exists { (To::Container(node_name, name)) } @else { (name) }
            @if !node_name.is_empty() { small { " on " (node_name) } }
        }
    }

    pub(super) fn findings(&self) -> Markup {
        let Some(examination) = &self.reports.examination else {
            return section("Doctor", html! { p { "The checks are running. They take up to five seconds." } });
        };
        let badge = |finding: &v1::Finding| Tone::from(finding.level()).names(&finding.level());
        let mut findings = Vec::from_iter(&examination.findings);
        findings.sort_by_key(|finding| Tone::from(finding.level()));
        let (problems, passed) = findings.split_at(findings.partition_point(|of| badge(of).tone.is_trouble()));
        let list = |title: &str, findings: &[&v1::Finding]| {
            self.list(title, ["Check", "State", "Finding"], findings, |finding| {
                let check = html! { (finding.check().short_name().replace('_', " ")) " " small { (finding.subject) } };
                let text = html! { p { (finding.evidence) } @if !finding.cure.is_empty() { p { b { "Cure: " } (finding.cure) } } };
                cells![check, badge(finding), text]
            })
        };
        let summary = html! {
            p.row {
                (tally(&Vec::from_iter(examination.findings.iter().map(badge))))
                small { "Checked from " (self.node) " at " (time(examination.time_ms)) }
            }
        };
        html! {
            (section("Doctor", summary))
            (list("Problems", problems))
            (fold("passed", &counted(passed.len(), "passed check"), list("Passed", passed)))
        }
    }
}

/// Returns the most specific object of an event.
fn subject(event: &v1::Event) -> Option<To<'_>> {
    let v1::Event { node, network, service, container, .. } = event;
    let objects = [To::Service(network, service), To::Container(node, container), To::Network(network), To::Host(node)];
    objects.into_iter().find(|to| !to.name().is_empty())
}

/// Renders the reasons why a list may be incomplete.
fn gaps<'a>(what: &str, reasons: impl IntoIterator<Item = &'a String>) -> Markup {
    fold(what, &format!("Some {what} may be missing"), lines(BTreeSet::from_iter(reasons)))
}

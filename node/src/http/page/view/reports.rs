//! Events, policy drops, and the findings of `doctor`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use maud::{Markup, html};
use pontoon_proto::{ShortName, v1};

use super::parts::{LinkTo, PAGE_ROWS, cells, counted, fold, lines, section, tally, time};
use super::{NetworkDrops, PageView};
use crate::http::page::inventory::{Badge, Tone};
use crate::http::page::route::Screen;

/// Number of events or drops on a page with another main subject.
const RECENT_ROWS: usize = 6;

/// Row of the table of policy drops.
struct DropRow<'a> {
    /// Time of the latest packet, in milliseconds since the Unix epoch.
    time_ms: u64,
    network: &'a str,
    /// Mode of the rules that lacked the connection.
    mode: v1::PolicyMode,
    from: Option<&'a v1::Party>,
    to: DropTarget<'a>,
    port: &'a str,
    packets: u64,
    /// True if a rule allows the connection now.
    allowed: bool,
}

/// Destination of a drop.
enum DropTarget<'a> {
    Within(Option<&'a v1::Party>),
    Outside(&'a str),
}

/// Returns the drops of a network's policy and of its egress rules.
fn drop_rows(NetworkDrops { asked_ms, list }: &NetworkDrops) -> impl Iterator<Item = DropRow<'_>> {
    let within = list.drops.iter().map(move |drop| DropRow {
        time_ms: asked_ms.saturating_sub(drop.age_ms),
        network: &list.network_name,
        mode: list.mode(),
        from: drop.from.as_ref(),
        to: DropTarget::Within(drop.to.as_ref()),
        port: &drop.port,
        packets: drop.packets,
        allowed: drop.allowed,
    });
    let outside = list.egress_drops.iter().map(move |drop| DropRow {
        time_ms: asked_ms.saturating_sub(drop.age_ms),
        network: &list.network_name,
        mode: list.egress_mode(),
        from: drop.from.as_ref(),
        to: DropTarget::Outside(&drop.out),
        port: if drop.port.is_empty() { "lookup" } else { &drop.port },
        packets: drop.packets,
        allowed: drop.allowed,
    });
    within.chain(outside)
}

impl PageView<'_> {
    /// Renders the events, the newest first.
    pub(super) fn events(&self) -> Markup {
        let title = "Events";
        let history = &self.diagnostics.events;
        let rows = if self.location.screen == Screen::Events { PAGE_ROWS } else { RECENT_ROWS };
        let table = self.table(title, rows, ["Time", "Event"], history.events.iter().rev().collect(), |event| {
            cells![time(event.time_ms), sentence(event)]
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

    /// Renders the drops of the selected parties on the selected networks, or nothing if no such network has a mode.
    pub(super) fn drops(&self, is_on: impl Fn(&str) -> bool, is_party: impl Fn(&v1::Party) -> bool) -> Markup {
        let all_networks = self.diagnostics.drops.iter().flat_map(|networks| networks.iter());
        let networks = Vec::from_iter(all_networks.filter(|network| is_on(&network.list.network_name)));
        if networks.is_empty() {
            return html! {};
        }

        let mut rows = Vec::from_iter(networks.iter().copied().flat_map(drop_rows));
        rows.retain(|row| {
            row.from.is_some_and(&is_party) || matches!(row.to, DropTarget::Within(Some(to)) if is_party(to))
        });
        rows.sort_by_key(|row| Reverse(row.time_ms));

        let title = "Policy drops";
        let headings = ["Latest", "State", "From", "To", "Port", "Network", "Packets"];
        let table = self.table(title, RECENT_ROWS, headings, rows, |row| {
            let badge = match row.mode {
                _ if row.allowed => Tone::Idle.badge("allowed now"),
                v1::PolicyMode::Enforce => Tone::Impaired.badge("refused"),
                _ => Tone::Idle.badge("passes in audit"),
            };
            let to = match row.to {
                DropTarget::Within(party) => self.party(party),
                DropTarget::Outside(target) => html! { (target) small { " outside" } },
            };
            cells![
                time(row.time_ms),
                badge,
                self.party(row.from),
                to,
                row.port,
                LinkTo::Network(row.network),
                row.packets
            ]
        });

        let warnings = networks.iter().flat_map(|network| &network.list.warnings);
        section(title, html! { (table) (gaps("drops", warnings)) })
    }

    /// Renders the sender or the receiver of a drop, with a link if the container still exists.
    fn party(&self, party: Option<&v1::Party>) -> Markup {
        let Some(v1::Party { name, node_name, .. }) = party else { return html! {} };
        let exists = self.inventory.containers.iter().any(|item| item.name == *name && item.host == *node_name);
        html! {
            @if exists { (LinkTo::Container { host: node_name, name }) } @else { (name) }
            @if !node_name.is_empty() { small { " on " (node_name) } }
        }
    }

    /// Renders the findings of `doctor`. The passed checks are folded away.
    pub(super) fn findings(&self) -> Markup {
        let Some(examination) = &self.diagnostics.examination else {
            return section("Doctor", html! { p { "The checks are running. They take up to five seconds." } });
        };

        let mut findings = Vec::from_iter(&examination.findings);
        findings.sort_by_key(|finding| Tone::from(finding.level()));
        let problem_count = findings.partition_point(|finding| Tone::from(finding.level()).is_trouble());
        let (problems, passed) = findings.split_at(problem_count);

        let summary = html! {
            p.row {
                (tally(&Vec::from_iter(examination.findings.iter().map(finding_badge))))
                small { "Checked from " (self.node) " at " (time(examination.time_ms)) }
            }
        };
        html! {
            (section("Doctor", summary))
            (self.finding_list("Problems", problems))
            (fold("passed", &counted(passed.len(), "passed check"), self.finding_list("Passed", passed)))
        }
    }

    fn finding_list(&self, title: &str, findings: &[&v1::Finding]) -> Markup {
        self.list(title, ["Check", "State", "Finding"], findings, |finding| {
            let check = html! { (finding.check().short_name().replace('_', " ")) " " small { (finding.subject) } };
            let text = html! {
                p { (finding.evidence) }
                @if !finding.cure.is_empty() { p { b { "Cure: " } (finding.cure) } }
            };
            cells![check, finding_badge(finding), text]
        })
    }
}

fn finding_badge(finding: &v1::Finding) -> Badge {
    Tone::from(finding.level()).badge_of(&finding.level())
}

/// Renders the text of an event, as a link to the event's object.
fn sentence(event: &v1::Event) -> Markup {
    let tone = Tone::from(event.level());
    html! {
        @if tone.is_trouble() { (tone.badge_of(&event.level())) " " }
        @if let Some(to) = subject(event) { a.plain href=(to.address()) { (event.text) } } @else { (event.text) }
    }
}

/// Returns the most specific object of an event.
fn subject(event: &v1::Event) -> Option<LinkTo<'_>> {
    let v1::Event { node, network, service, container, .. } = event;
    let objects = [
        LinkTo::Service { network, name: service },
        LinkTo::Container { host: node, name: container },
        LinkTo::Network(network),
        LinkTo::Host(node),
    ];
    objects.into_iter().find(|to| !to.name().is_empty())
}

/// Renders the reasons why a list may be incomplete.
fn gaps<'a>(what: &str, reasons: impl IntoIterator<Item = &'a String>) -> Markup {
    fold(what, &format!("Some {what} may be missing"), lines(BTreeSet::from_iter(reasons)))
}

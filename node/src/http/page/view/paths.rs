//! Paths between the hosts, as drawings and as text.

use std::collections::{BTreeMap, BTreeSet};
use std::f64::consts::TAU;

use maud::{Markup, html};
use pontoon_proto::v1;

use super::PageView;
use super::parts::{To, cells, counted, joined};
use crate::http::page::inventory::{Badge, Tone};
use crate::http::page::route::Screen;

/// Distance between two wires above the columns, in pixels.
const WIRE_GAP: usize = 22;
/// Radius of the ring, in the units of its drawing.
const RADIUS: f64 = 112.0;
/// Maximum number of hosts in a ring with all names and all paths. The status has all paths up to this size.
const MAX_DETAILED: usize = 16;
/// Maximum number of characters of a name in the ring.
const NAME_LENGTH: usize = 10;
/// Maximum number of broken or narrow paths that the map names.
const MAX_NAMED: usize = 6;

impl PageView<'_> {
    /// Returns the worst path between each pair of hosts, by the positions of the hosts.
    fn pairs(&self) -> BTreeMap<(usize, usize), &v1::HostPath> {
        let positions: BTreeMap<u64, usize> = self.all.hosts.iter().map(|host| host.node.id).zip(0..).collect();
        let mut pairs = BTreeMap::new();
        for path in self.worst_first() {
            if let Some((from, to)) = positions.get(&path.from).zip(positions.get(&path.to)) {
                pairs.entry((*from.min(to), *from.max(to))).or_insert(path);
            }
        }
        pairs
    }

    fn worst_first(&self) -> Vec<&v1::HostPath> {
        let mut paths = Vec::from_iter(&self.status.paths);
        paths.sort_by_cached_key(|path| (badge(path).tone, path.from != self.status.node_id));
        paths
    }

    fn end(&self, id: u64) -> To<'_> {
        To::Host(self.all.host(id).map_or("", |host| &host.node.name))
    }

    /// Draws the paths above the columns of the hosts. Longer paths run higher, and end further outside.
    pub(super) fn wires(&self) -> Markup {
        let (hosts, mut pairs) = (self.all.hosts.len(), Vec::from_iter(self.pairs()));
        pairs.sort_by_key(|((left, right), _)| std::cmp::Reverse(right - left));
        let long = pairs.iter().filter(|((left, right), _)| right - left > 1).count();
        let height = (long + 1) * WIRE_GAP + WIRE_GAP / 2;
        let percent = |column: f64| format!("{:.1}%", 100.0 * (column + 0.5) / hosts as f64);
        html! {
            @if !pairs.is_empty() {
                svg.wires height=(height) role="img" aria-label="Paths between the hosts. The page Hosts lists them." {
                    @for (row, &((left, right), path)) in pairs.iter().enumerate() {
                        @let inset = 0.06 * (hosts - 1 - (right - left)) as f64;
                        @let (from, to) = (percent(left as f64 + inset), percent(right as f64 - inset));
                        @let y = (row.min(long) + 1) * WIRE_GAP - 4;
                        g.wire.(badge(path).tone) {
                            line x1=(from) x2=(to) y1=(y) y2=(y) {}
                            @for x in [&from, &to] { line x1=(x) x2=(x) y1=(y) y2=(height) {} }
                            text x=(percent((left + right) as f64 / 2.0)) y=(y - 5) text-anchor="middle" { (caption(path)) }
                        }
                    }
                }
            }
        }
    }

    /// Draws the hosts as a ring. A large ring has only the broken and narrow paths, and only the names in trouble.
    pub(super) fn ring(&self) -> Markup {
        let (hosts, mut pairs) = (&self.all.hosts, Vec::from_iter(self.pairs()));
        let is_detailed = hosts.len() <= MAX_DETAILED;
        pairs.retain(|(_, path)| is_bad(path) || is_detailed && path.state() == v1::PathState::Ok);
        pairs.sort_by_key(|(_, path)| is_bad(path));
        let mut named: BTreeSet<usize> = pairs.iter().flat_map(|((one, other), _)| [*one, *other]).collect();
        named.extend((0..hosts.len()).filter(|position| is_detailed || hosts[*position].badge.tone.is_trouble()));
        // Names of close neighbours would overlap.
        let mut named = Vec::from_iter(named);
        named.dedup_by(|next, last| (*next - *last) * MAX_DETAILED < hosts.len());
        let point = |position: usize, radius: f64| {
            let (sin, cos) = (TAU * (position as f64 + 0.5) / hosts.len() as f64).sin_cos();
            ((10.0 * radius * sin).round() / 10.0, (-10.0 * radius * cos).round() / 10.0)
        };
        html! {
            svg.ring viewBox="-195 -140 390 280" role="img" aria-label="Paths between the hosts. The page Hosts lists them." {
                @for &((one, other), path) in &pairs {
                    @let ((x1, y1), (x2, y2)) = (point(one, RADIUS), point(other, RADIUS));
                    path.wire.(badge(path).tone) d=(format!("M{x1} {y1}Q{:.0} {:.0} {x2} {y2}", (x1 + x2) / 4.0, (y1 + y2) / 4.0)) {}
                }
                @for (position, host) in hosts.iter().enumerate() {
                    @let ((x, y), (name_x, name_y)) = (point(position, RADIUS), point(position, RADIUS + 14.0));
                    @let anchor = if x.abs() < 1.0 { "middle" } else if x < 0.0 { "end" } else { "start" };
                    g class=(host.badge.tone) {
                        @if host.badge.tone.is_trouble() {
                            path.cross d=(format!("M{x} {y}m-5-5l10 10m0-10l-10 10")) {}
                        } @else {
                            circle cx=(x) cy=(y) r=(if is_detailed { 5 } else { 2 }) {}
                        }
                        @if named.contains(&position) { text x=(name_x) y=(name_y) dy="4" text-anchor=(anchor) { (shortened(&host.node.name)) } }
                    }
                }
            }
        }
    }

    /// Names the broken and narrow paths.
    pub(super) fn bad_paths(&self) -> Markup {
        let bad = Vec::from_iter(self.worst_first().into_iter().filter(|path| is_bad(path)));
        let others = bad.len().saturating_sub(MAX_NAMED) + self.status.omitted_paths as usize;
        html! {
            @if !bad.is_empty() {
                ul.row.more id="bad-paths" {
                    @for path in bad.iter().take(MAX_NAMED) {
                        li { (badge(path)) " " (self.end(path.from)) " → " (self.end(path.to)) @if path.encrypted { small { " (tunnel)" } } }
                    }
                    @if others > 0 { li { a href={ (Screen::Hosts.link(&[])) "#paths" } { (counted(others, "more path")) } } }
                }
            }
        }
    }

    /// Lists the paths from and to one host, or all paths.
    pub(super) fn paths(&self, host: Option<u64>) -> Markup {
        let paths =
            self.worst_first().into_iter().filter(|path| host.is_none_or(|id| id == path.from || id == path.to));
        self.list("Paths", ["Path", "State", "Over", "Round trip", "MTU"], paths, |path| {
            let ends = html! { (self.end(path.from)) " → " (self.end(path.to)) };
            let over = if path.encrypted { "WireGuard" } else { "VXLAN" };
            cells![ends, badge(path), over, joined(round_trip(path)), joined(path.mtu)]
        })
    }
}

fn badge(path: &v1::HostPath) -> Badge {
    let tone = match path.state() {
        v1::PathState::Ok => Tone::Up,
        v1::PathState::Narrow => Tone::Impaired,
        v1::PathState::Broken | v1::PathState::HostDown => Tone::Down,
        v1::PathState::Unknown | v1::PathState::Unspecified => Tone::Idle,
    };
    tone.names(&path.state())
}

/// Returns whether the path has a fault although both hosts run.
fn is_bad(path: &v1::HostPath) -> bool {
    matches!(path.state(), v1::PathState::Broken | v1::PathState::Narrow)
}

fn round_trip(path: &v1::HostPath) -> Option<String> {
    path.round_trip_us.map(|micros| format!("{:.1} ms", micros.div_ceil(100) as f64 / 10.0))
}

fn caption(path: &v1::HostPath) -> String {
    round_trip(path).filter(|_| path.state() == v1::PathState::Ok).unwrap_or_else(|| badge(path).text)
}

/// Shortens a name in the middle: names of hosts usually differ at their start or at their end.
fn shortened(name: &str) -> String {
    let mut characters = Vec::from_iter(name.split('.').next().unwrap_or(name).chars());
    if characters.len() > NAME_LENGTH {
        characters.splice(NAME_LENGTH / 2 - 1..characters.len() - NAME_LENGTH / 2, ['…']);
    }
    characters.into_iter().collect()
}

//! Paths between the hosts, as drawings and as text.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::f64::consts::TAU;

use maud::{Markup, html};
use pontoon_proto::v1;

use super::PageView;
use super::parts::{LinkTo, cells, counted, joined};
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
/// Description of both drawings for a screen reader.
const DESCRIPTION: &str = "Paths between the hosts. The page Hosts lists them.";

/// Two hosts, with the worst path between them.
struct HostPair<'a> {
    /// Lower position of the two hosts in the inventory.
    left: usize,
    /// Higher position of the two hosts.
    right: usize,
    /// Worst path in either direction.
    path: &'a v1::HostPath,
}

impl HostPair<'_> {
    /// Returns the distance between the positions: 1 for neighbours.
    fn span(&self) -> usize {
        self.right - self.left
    }
}

/// Point in the drawing of the ring. The centre of the ring is the origin.
struct RingPoint {
    x: f64,
    y: f64,
}

impl PageView<'_> {
    /// Returns the pairs of hosts with a path, sorted by their positions.
    fn pairs(&self) -> Vec<HostPair<'_>> {
        let positions: BTreeMap<u64, usize> = self.inventory.hosts.iter().map(|host| host.node.id).zip(0..).collect();

        let mut pairs = BTreeMap::new();
        for path in self.worst_first() {
            let Some(&from) = positions.get(&path.from) else { continue };
            let Some(&to) = positions.get(&path.to) else { continue };
            let pair = HostPair { left: from.min(to), right: from.max(to), path };
            pairs.entry((pair.left, pair.right)).or_insert(pair);
        }
        pairs.into_values().collect()
    }

    /// Returns all paths, the worst first. Within a tone, the paths from this node come first.
    fn worst_first(&self) -> Vec<&v1::HostPath> {
        let mut paths = Vec::from_iter(&self.status.paths);
        paths.sort_by_cached_key(|path| (badge(path).tone, path.from != self.status.node_id));
        paths
    }

    /// Returns a text such as "through h1". `None`: the path has no relay.
    fn through(&self, path: &v1::HostPath) -> Option<String> {
        Some(format!("through {}", self.inventory.host(path.relay)?.node.name))
    }

    fn host_link(&self, id: u64) -> LinkTo<'_> {
        LinkTo::Host(self.inventory.host(id).map_or("", |host| &host.node.name))
    }

    /// Draws the paths above the columns of the hosts. Longer paths run higher, and end further outside.
    pub(super) fn wires(&self) -> Markup {
        let hosts = self.inventory.hosts.len();
        let mut pairs = self.pairs();
        pairs.sort_by_key(|pair| Reverse(pair.span()));

        // Each long wire has a row of its own. The wires between neighbours share the last row.
        let long_wires = pairs.iter().filter(|pair| pair.span() > 1).count();
        let height = (long_wires + 1) * WIRE_GAP + WIRE_GAP / 2;
        let percent = |column: f64| format!("{:.1}%", 100.0 * (column + 0.5) / hosts as f64);

        html! {
            @if !pairs.is_empty() {
                svg.wires height=(height) role="img" aria-label=(DESCRIPTION) {
                    @for (row, pair) in pairs.iter().enumerate() {
                        @let inset = 0.06 * (hosts - 1 - pair.span()) as f64;
                        @let from = percent(pair.left as f64 + inset);
                        @let to = percent(pair.right as f64 - inset);
                        @let center = percent((pair.left + pair.right) as f64 / 2.0);
                        @let y = (row.min(long_wires) + 1) * WIRE_GAP - 4;
                        g.wire.(badge(pair.path).tone) {
                            line x1=(from) x2=(to) y1=(y) y2=(y) {}
                            @for x in [&from, &to] { line x1=(x) x2=(x) y1=(y) y2=(height) {} }
                            text x=(center) y=(y - 5) text-anchor="middle" { (self.through(pair.path).unwrap_or_else(|| caption(pair.path))) }
                        }
                    }
                }
            }
        }
    }

    /// Draws the hosts as a ring. A large ring has only the broken and narrow paths, and only the names in trouble.
    pub(super) fn ring(&self) -> Markup {
        let hosts = &self.inventory.hosts;
        let is_detailed = hosts.len() <= MAX_DETAILED;

        let mut pairs = self.pairs();
        pairs.retain(|pair| is_bad(pair.path) || is_detailed && pair.path.state() == v1::PathState::Ok);
        // SVG paints in order, so the bad paths lie on top.
        pairs.sort_by_key(|pair| is_bad(pair.path));

        let mut named: BTreeSet<usize> = pairs.iter().flat_map(|pair| [pair.left, pair.right]).collect();
        named.extend((0..hosts.len()).filter(|position| is_detailed || hosts[*position].badge.tone.is_trouble()));
        // Names of close neighbours would overlap.
        let mut named = Vec::from_iter(named);
        named.dedup_by(|next, last| (*next - *last) * MAX_DETAILED < hosts.len());

        html! {
            svg.ring viewBox="-195 -140 390 280" role="img" aria-label=(DESCRIPTION) {
                @for pair in &pairs { path.wire.(badge(pair.path).tone) d=(self.chord(pair)) {} }
                @for (position, host) in hosts.iter().enumerate() {
                    @let dot = self.ring_point(position, RADIUS);
                    @let name = self.ring_point(position, RADIUS + 14.0);
                    @let anchor = if dot.x.abs() < 1.0 { "middle" } else if dot.x < 0.0 { "end" } else { "start" };
                    g class=(host.badge.tone) {
                        @if host.badge.tone.is_trouble() {
                            path.cross d=(format!("M{} {}m-5-5l10 10m0-10l-10 10", dot.x, dot.y)) {}
                        } @else {
                            circle cx=(dot.x) cy=(dot.y) r=(if is_detailed { 5 } else { 2 }) {}
                        }
                        @if named.contains(&position) {
                            text x=(name.x) y=(name.y) dy="4" text-anchor=(anchor) { (shortened(&host.node.name)) }
                        }
                    }
                }
            }
        }
    }

    /// Returns the point of a host on a circle, rounded to one decimal. The hosts run clockwise from the top.
    fn ring_point(&self, position: usize, radius: f64) -> RingPoint {
        let (sin, cos) = (TAU * (position as f64 + 0.5) / self.inventory.hosts.len() as f64).sin_cos();
        RingPoint { x: (10.0 * radius * sin).round() / 10.0, y: (-10.0 * radius * cos).round() / 10.0 }
    }

    /// Returns the SVG path between two hosts of the ring. The path bends towards the centre.
    fn chord(&self, pair: &HostPair<'_>) -> String {
        let RingPoint { x: x1, y: y1 } = self.ring_point(pair.left, RADIUS);
        let RingPoint { x: x2, y: y2 } = self.ring_point(pair.right, RADIUS);
        format!("M{x1} {y1}Q{:.0} {:.0} {x2} {y2}", (x1 + x2) / 4.0, (y1 + y2) / 4.0)
    }

    /// Names the broken, narrow and relayed paths.
    pub(super) fn bad_paths(&self) -> Markup {
        let bad = Vec::from_iter(self.worst_first().into_iter().filter(|path| is_bad(path) || path.relay != 0));
        let others = bad.len().saturating_sub(MAX_NAMED) + self.status.omitted_paths as usize;

        html! {
            @if !bad.is_empty() {
                ul.row.more id="bad-paths" {
                    @for path in bad.iter().take(MAX_NAMED) {
                        li {
                            (badge(path)) " " (self.host_link(path.from)) " → " (self.host_link(path.to))
                            @if path.encrypted { small { " (tunnel)" } }
                            @if let Some(through) = self.through(path) { " " (through) }
                        }
                    }
                    @if others > 0 {
                        li { a href={ (Screen::Hosts.link(&[])) "#paths" } { (counted(others, "more path")) } }
                    }
                }
            }
        }
    }

    /// Lists the paths from and to one host, or all paths.
    pub(super) fn paths(&self, host: Option<u64>) -> Markup {
        let paths =
            self.worst_first().into_iter().filter(|path| host.is_none_or(|id| id == path.from || id == path.to));
        self.list("Paths", ["Path", "State", "Over", "Round trip", "MTU"], paths, |path| {
            let ends = html! { (self.host_link(path.from)) " → " (self.host_link(path.to)) };
            let protocol = if path.encrypted { "WireGuard" } else { "VXLAN" };
            let over = html! { (protocol) @if let Some(through) = self.through(path) { " " (through) } };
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
    tone.badge_of(&path.state())
}

/// Returns whether the path has a fault although both hosts run.
fn is_bad(path: &v1::HostPath) -> bool {
    matches!(path.state(), v1::PathState::Broken | v1::PathState::Narrow)
}

/// Returns the round-trip time, rounded up to 0.1 ms.
fn round_trip(path: &v1::HostPath) -> Option<String> {
    path.round_trip_us.map(|micros| format!("{:.1} ms", micros.div_ceil(100) as f64 / 10.0))
}

/// Returns the text on a wire: the round-trip time of a healthy path, and otherwise its state.
fn caption(path: &v1::HostPath) -> String {
    match round_trip(path) {
        Some(time) if path.state() == v1::PathState::Ok => format!("round trip {time}"),
        _ => badge(path).text,
    }
}

/// Shortens a name in the middle: names of hosts usually differ at their start or at their end.
fn shortened(name: &str) -> String {
    let mut characters = Vec::from_iter(name.split('.').next().unwrap_or(name).chars());
    if characters.len() > NAME_LENGTH {
        characters.splice(NAME_LENGTH / 2 - 1..characters.len() - NAME_LENGTH / 2, ['…']);
    }
    characters.into_iter().collect()
}

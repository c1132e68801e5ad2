//! Connections between containers. A wide screen gets a drawing. A narrow screen and a screen reader get one row for
//! each line.

use maud::{Markup, html};

use super::PageView;
use super::parts::counted;
use crate::http::page::graph::{Cell, Graph, GraphLine, Group, Layout, PolicyEffect, Route};

/// Width of a box. All sizes in the drawing are in pixels.
const BOX_WIDTH: usize = 136;
const BOX_HEIGHT: usize = 46;
/// Space between two columns of boxes.
const GAP: usize = 150;
/// Height of a row, with the space between its boxes and the next row.
const ROW: usize = 68;
/// Space above the first row.
const MARGIN: usize = 16;
/// Distance between two lanes.
const SPREAD: usize = 18;
/// Maximum number of characters of the name in a box.
const NAME_LENGTH: usize = 14;
/// Maximum number of characters of the note in a box.
const NOTE_LENGTH: usize = 19;
/// Maximum number of hosts that a note names.
const MAX_HOSTS: usize = 2;
/// Maximum number of projects with a drawing. The others get a link.
const MAX_PROJECTS: usize = 3;
/// Maximum number of ports in a label.
const MAX_PORTS: usize = 2;

impl PageView<'_> {
    /// Renders the connections of one network, or of all networks.
    pub(super) fn talk(&self, network: Option<&str>) -> Markup {
        let Some(survey) = self.diagnostics.survey.as_ref() else {
            return html! {};
        };

        let connections = survey.listed.connections.iter();
        let mut graphs =
            Graph::of_projects(connections.filter(|connection| network.is_none_or(|name| connection.network == name)));
        // The project that the reader has chosen comes first, and so gets a drawing.
        graphs.sort_by_key(|graph| title(graph) != self.location.get("project"));
        let (drawn, others) = graphs.split_at(graphs.len().min(MAX_PROJECTS));

        html! {
            div id="talk" {
                @for graph in drawn { (figure(graph)) }
                @if !others.is_empty() {
                    nav.row aria-label="More projects" {
                        small { "More projects:" }
                        @for graph in others {
                            a href=(self.location.with("project", title(graph))) { (title(graph)) }
                        }
                    }
                }
                p { small {
                    @if drawn.is_empty() { "No connections" } @else { "Each line has the port × the number of connections" }
                    " of the last minute. Reset connections, most UDP and calls to the outside do not count. "
                    @if let Some(warning) = survey.listed.warnings.first() { "Incomplete: " (warning) "." }
                } }
            }
        }
    }
}

fn title(graph: &Graph) -> &str {
    if graph.project.is_empty() { "without Compose" } else { &graph.project }
}

fn figure(graph: &Graph) -> Markup {
    let layout = graph.layout();

    html! {
        h3.quiet { (title(graph)) }
        (drawing(graph, &layout))
        (rows(graph, &layout))
        @if graph.omitted > 0 { p { small { (counted(graph.omitted, "more line")) ": see pontoon connections" } } }
    }
}

/// Returns the CSS class of a line.
fn class(effect: PolicyEffect) -> &'static str {
    match effect {
        PolicyEffect::Refused => "down",
        PolicyEffect::Audited => "impaired",
        PolicyEffect::Passed => "up",
    }
}

fn label(line: &GraphLine) -> String {
    let more = (line.ports.len() > MAX_PORTS).then_some("…");
    let ports = Vec::from_iter(line.ports.iter().take(MAX_PORTS).map(String::as_str).chain(more)).join(", ");

    match line.effect {
        PolicyEffect::Refused => format!("refused {ports}"),
        PolicyEffect::Audited => format!("no rule {ports}"),
        PolicyEffect::Passed => format!("{ports} × {}", line.count),
    }
}

/// Returns the text below the name of a group: its project, if that is not the graph's project, and its hosts.
fn note(graph: &Graph, group: &Group) -> String {
    let hosts = Vec::from_iter(graph.hosts.get(group).into_iter().flatten().map(String::as_str));
    let hosts = if hosts.len() > MAX_HOSTS { counted(hosts.len(), "host") } else { hosts.join(", ") };

    let project = if group.project == graph.project { "" } else { &group.project };
    Vec::from_iter([project, &hosts].into_iter().filter(|part| !part.is_empty())).join(" · ")
}

fn shortened(text: &str, max_length: usize) -> String {
    if text.chars().count() > max_length { format!("{text:.*}…", max_length - 1) } else { text.to_owned() }
}

/// Renders the lines as a list, in place of the drawing.
fn rows(graph: &Graph, layout: &Layout<'_>) -> Markup {
    let mut lines = Vec::from_iter(&graph.lines);
    lines.sort_by_key(|line| (line.effect, layout.boxes[&line.from]));
    let end = |group: &Group| html! { span.chip { b { (group.name) } " " small { (note(graph, group)) } } };

    html! {
        ul.pairs aria-label="Connections" {
            @for line in lines {
                li {
                    (end(&line.from)) " "
                    span.arrow.(class(line.effect)) { (label(line)) span.unseen { " to" } } " "
                    (end(&line.to))
                }
            }
        }
    }
}

/// Returns the x coordinate of a cell's left edge.
fn left(cell: Cell) -> usize {
    1 + cell.column * (BOX_WIDTH + GAP)
}

/// Returns the x coordinate of a cell's right edge.
fn right(cell: Cell) -> usize {
    left(cell) + BOX_WIDTH
}

/// Returns the y coordinate of a cell's middle.
fn middle(cell: Cell) -> usize {
    MARGIN + cell.row * ROW + BOX_HEIGHT / 2
}

fn drawing(graph: &Graph, layout: &Layout<'_>) -> Markup {
    let width = 2 + layout.width() * (BOX_WIDTH + GAP) - GAP;
    let height = layout.rows() * ROW + MARGIN;

    html! {
        svg aria-hidden="true" width=(width) viewBox={ "0 0 " (width) " " (height) } {
            @for route in &layout.routes {
                @let is_backward = layout.boxes[&route.line.from] != route.cells[0];
                (wire(route, is_backward))
            }
            @for (group, &cell) in &layout.boxes { (group_box(graph, group, cell)) }
        }
    }
}

/// Renders the box of a group. A box without a note has round ends, and its name in the middle.
fn group_box(graph: &Graph, group: &Group, cell: Cell) -> Markup {
    let note = note(graph, group);
    let center = left(cell) + BOX_WIDTH / 2;
    let top = middle(cell) - BOX_HEIGHT / 2;
    let corner_radius = if note.is_empty() { BOX_HEIGHT / 2 } else { 6 };
    let name_y = if note.is_empty() { middle(cell) + 5 } else { middle(cell) - 3 };

    html! {
        g {
            title { (group.name) " " (note) }
            rect x=(left(cell)) y=(top) width=(BOX_WIDTH) height=(BOX_HEIGHT) rx=(corner_radius) {}
            text.name x=(center) y=(name_y) { (shortened(&group.name, NAME_LENGTH)) }
            text x=(center) y=(middle(cell) + 15) { (shortened(&note, NOTE_LENGTH)) }
        }
    }
}

/// Renders a line. Refusals and backward lines have their own lanes, so that no tip covers another.
fn wire(Route { line, cells }: &Route<'_>, is_backward: bool) -> Markup {
    let [first, second, ..] = cells[..] else { return self_call(line, cells[0]) };
    let lane_y = |cell: Cell| match line.effect {
        _ if is_backward => middle(cell) - SPREAD,
        PolicyEffect::Passed => middle(cell),
        PolicyEffect::Refused | PolicyEffect::Audited => middle(cell) + SPREAD,
    };

    // A line falls early and rises late, which leaves a level stretch for its label in the lower row.
    let mut path = format!("M{} {}", right(first), lane_y(first));
    for (&from, &to) in cells.iter().zip(&cells[1..]) {
        let from_y = lane_y(from);
        let to_y = lane_y(to);
        let bend = if to_y < from_y { right(from) + GAP * 3 / 4 } else { right(from) + GAP / 6 };
        path += &format!("H{}C{bend} {from_y} {bend} {to_y} {} {to_y}H{}", bend - GAP / 6, bend + GAP / 6, left(to));
    }

    // The tip is at the server: a cross for a refusal, and otherwise an arrow.
    let last = cells[cells.len() - 1];
    let tip = match (line.effect, is_backward) {
        (PolicyEffect::Refused, false) => format!("M{} {}m-3 -5l-10 10m0 -10l10 10", left(last), lane_y(last)),
        (PolicyEffect::Refused, true) => format!("M{} {}m3 -5l10 10m0 -10l-10 10", right(first), lane_y(first)),
        (_, false) => format!("M{} {}m-8 -5l7 5l-7 5", left(last), lane_y(last)),
        (_, true) => format!("M{} {}m8 -5l-7 5l7 5", right(first), lane_y(first)),
    };

    let label_x = if second.row < first.row { left(second) - GAP * 2 / 3 } else { left(second) - GAP * 9 / 20 };
    let label_y = lane_y(first).max(lane_y(second)) - 5;

    html! {
        g.wire.(class(line.effect)) {
            path d=(path) {}
            path.tip d=(tip) {}
            text x=(label_x) y=(label_y) { (label(line)) }
        }
    }
}

/// Renders the label of a group that calls itself: above the box, or below for calls that lack a rule.
fn self_call(line: &GraphLine, cell: Cell) -> Markup {
    let above = middle(cell) - BOX_HEIGHT / 2 - 4;
    let y = if line.effect == PolicyEffect::Passed { above } else { above + BOX_HEIGHT + SPREAD };

    html! { g.(class(line.effect)) { text x=(left(cell) + BOX_WIDTH / 2) y=(y) { "↻ " (label(line)) } } }
}

//! Who talks to whom. A wide screen gets a drawing. A narrow screen and a screen reader get one row for each line.

use maud::{Markup, html};

use super::PageView;
use super::parts::counted;
use crate::http::page::graph::{Cell, Fate, Graph, Group, Layout, Line, Route};

/// Sizes in the drawing, in pixels.
const BOX_WIDTH: usize = 136;
const BOX_HEIGHT: usize = 46;
const GAP: usize = 150;
const ROW: usize = 68;
const MARGIN: usize = 16;
/// Distance between two lanes.
const SPREAD: usize = 18;
/// Maximum number of projects with a drawing. The others get a link.
const MAX_PROJECTS: usize = 3;
/// Maximum number of ports in a label.
const MAX_PORTS: usize = 2;

impl PageView<'_> {
    /// Renders the connections of one network, or of all networks.
    pub(super) fn talk(&self, network: Option<&str>) -> Markup {
        let Some(survey) = self.reports.survey.as_ref() else {
            return html! {};
        };
        let shown = survey.listed.connections.iter().filter(|of| network.is_none_or(|name| of.network == name));
        let mut graphs = Graph::of_projects(shown);
        graphs.sort_by_key(|graph| title(graph) != self.location.get("project"));
        let (drawn, others) = graphs.split_at(graphs.len().min(MAX_PROJECTS));

        html! {
            div id="talk" {
                @for graph in drawn { (figure(graph)) }
                @if !others.is_empty() {
                    nav.row aria-label="More projects" {
                        small { "More projects:" }
                        @for graph in others { a href=(self.location.with("project", title(graph))) { (title(graph)) } }
                    }
                }
                p { small {
                    @if drawn.is_empty() { "No connections" } @else { "Connections" }
                    " of the last minute, without resets, most UDP and the way out. "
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

fn class(fate: Fate) -> &'static str {
    match fate {
        Fate::Refused => "down",
        Fate::Audited => "impaired",
        Fate::Passed => "up",
    }
}

fn label(line: &Line) -> String {
    let more = (line.ports.len() > MAX_PORTS).then_some("…");
    let ports = Vec::from_iter(line.ports.iter().take(MAX_PORTS).map(String::as_str).chain(more)).join(", ");

    match line.fate {
        Fate::Refused => format!("refused {ports}"),
        Fate::Audited => format!("no rule {ports}"),
        Fate::Passed => format!("{ports} × {}", line.count),
    }
}

fn note(graph: &Graph, group: &Group) -> String {
    let hosts = Vec::from_iter(graph.hosts.get(group).into_iter().flatten().map(String::as_str));
    let hosts = if hosts.len() > 2 { counted(hosts.len(), "host") } else { hosts.join(", ") };

    let project = if group.project == graph.project { "" } else { &group.project };
    Vec::from_iter([project, &hosts].into_iter().filter(|part| !part.is_empty())).join(" · ")
}

fn shortened(text: &str, most: usize) -> String {
    if text.chars().count() > most { format!("{text:.*}…", most - 1) } else { text.to_owned() }
}

fn rows(graph: &Graph, layout: &Layout<'_>) -> Markup {
    let mut lines = Vec::from_iter(&graph.lines);
    lines.sort_by_key(|line| (line.fate, layout.boxes[&line.from]));
    let end = |group: &Group| html! { span.chip { b { (group.name) } " " small { (note(graph, group)) } } };

    html! {
        ul.pairs aria-label="Connections" {
            @for line in lines {
                li { (end(&line.from)) " " span.arrow.(class(line.fate)) { (label(line)) span.unseen { " to" } } " " (end(&line.to)) }
            }
        }
    }
}

fn left(cell: Cell) -> usize {
    1 + cell.column * (BOX_WIDTH + GAP)
}

fn middle(cell: Cell) -> usize {
    MARGIN + cell.row * ROW + BOX_HEIGHT / 2
}

fn drawing(graph: &Graph, layout: &Layout<'_>) -> Markup {
    let width = 2 + layout.width() * (BOX_WIDTH + GAP) - GAP;
    let height = layout.rows() * ROW + MARGIN;

    html! {
        svg aria-hidden="true" width=(width) viewBox={ "0 0 " (width) " " (height) } {
            @for route in &layout.routes { (wire(route, layout.boxes[&route.line.from] != route.cells[0])) }
            @for (group, &cell) in &layout.boxes {
                @let note = note(graph, group);
                @let center = left(cell) + BOX_WIDTH / 2;
                g {
                    title { (group.name) " " (note) }
                    rect x=(left(cell)) y=(middle(cell) - BOX_HEIGHT / 2) width=(BOX_WIDTH) height=(BOX_HEIGHT) rx=(if note.is_empty() { BOX_HEIGHT / 2 } else { 6 }) {}
                    text.name x=(center) y=(if note.is_empty() { middle(cell) + 5 } else { middle(cell) - 3 }) { (shortened(&group.name, 14)) }
                    text x=(center) y=(middle(cell) + 15) { (shortened(&note, 19)) }
                }
            }
        }
    }
}

/// Renders a line. Refusals and backward lines have their own lanes, so that no tip covers another.
fn wire(Route { line, cells }: &Route<'_>, is_backward: bool) -> Markup {
    let y = |cell: Cell| match line.fate {
        _ if is_backward => middle(cell) - SPREAD,
        Fate::Passed => middle(cell),
        Fate::Refused | Fate::Audited => middle(cell) + SPREAD,
    };
    let [first, second, ..] = cells[..] else {
        let top = middle(cells[0]) - BOX_HEIGHT / 2 - 4;
        let beside = if line.fate == Fate::Passed { 0 } else { BOX_HEIGHT + SPREAD };
        return html! { g.(class(line.fate)) { text x=(left(cells[0]) + BOX_WIDTH / 2) y=(top + beside) { "↻ " (label(line)) } } };
    };

    // A line falls early and rises late, which leaves a level stretch for its label in the lower row.
    let mut path = format!("M{} {}", left(first) + BOX_WIDTH, y(first));
    for pair in cells.windows(2) {
        let start = left(pair[0]) + BOX_WIDTH;
        let [before, after] = [pair[0], pair[1]].map(y);
        let bend = if after < before { start + GAP * 3 / 4 } else { start + GAP / 6 };
        path +=
            &format!("H{}C{bend} {before} {bend} {after} {} {after}H{}", bend - GAP / 6, bend + GAP / 6, left(pair[1]));
    }

    let last = cells[cells.len() - 1];
    let tip = match (line.fate, is_backward) {
        (Fate::Refused, false) => format!("M{} {}m-3 -5l-10 10m0 -10l10 10", left(last), y(last)),
        (Fate::Refused, true) => format!("M{} {}m3 -5l10 10m0 -10l-10 10", left(first) + BOX_WIDTH, y(first)),
        (_, false) => format!("M{} {}m-8 -5l7 5l-7 5", left(last), y(last)),
        (_, true) => format!("M{} {}m8 -5l-7 5l7 5", left(first) + BOX_WIDTH, y(first)),
    };
    let label_x = if second.row < first.row { left(second) - GAP * 2 / 3 } else { left(second) - GAP * 9 / 20 };

    html! {
        g.wire.(class(line.fate)) {
            path d=(path) {}
            path.tip d=(tip) {}
            text x=(label_x) y=(y(first).max(y(second)) - 5) { (label(line)) }
        }
    }
}

//! Connections as a graph of Compose services, with the clients left of their servers. Has no side effects.
//!
//! The graph has no field for an address, so that the page cannot show an outside client.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use pontoon_proto::v1::{Connection, Talker};
use pontoon_rules::diagnosis::connections::OUTSIDE;

/// Maximum number of lines. The refusals and the busiest lines stay.
const MAX_LINES: usize = 24;

/// A Compose service, or a single end of another kind.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    /// False sorts the outside first.
    is_inside: bool,
    pub(super) project: String,
    pub(super) name: String,
}

impl Group {
    fn of(talker: &Talker) -> Self {
        let (project, name) = talker.group.split_once('/').unwrap_or(("", &talker.name));
        let name = if talker.kind == "host" { format!("host {}", talker.node_name) } else { name.to_owned() };

        Self { is_inside: talker.kind != OUTSIDE, project: project.to_owned(), name }
    }
}

/// Effect of a policy on the packets of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PolicyEffect {
    Refused,
    Audited,
    Passed,
}

/// Connections with one policy effect from one group to another.
#[derive(Debug)]
pub(super) struct GraphLine {
    pub(super) from: Group,
    pub(super) to: Group,
    pub(super) effect: PolicyEffect,
    /// Ports of the servers. A TCP port has no protocol suffix.
    pub(super) ports: BTreeSet<String>,
    /// Number of open and of just closed connections.
    pub(super) count: u64,
}

impl GraphLine {
    /// Returns the end of the line opposite to a group.
    fn other_end(&self, group: &Group) -> &Group {
        if self.from == *group { &self.to } else { &self.from }
    }
}

/// Connections to the servers of one Compose project.
#[derive(Debug, Default)]
pub(super) struct Graph {
    /// Compose project of the servers. Empty: none.
    pub(super) project: String,
    pub(super) lines: Vec<GraphLine>,
    /// Number of further lines.
    pub(super) omitted: usize,
    /// Names of the hosts on which each group has connections.
    pub(super) hosts: BTreeMap<Group, BTreeSet<String>>,
}

impl Graph {
    /// Returns one graph for each project, with all clients of its servers. The projects with refusals come first.
    pub(super) fn of_projects<'a>(connections: impl Iterator<Item = &'a Connection>) -> Vec<Self> {
        let mut projects = BTreeMap::<String, Vec<&Connection>>::new();
        for connection in connections {
            let project = connection.to.as_ref().map(|server| Group::of(server).project).unwrap_or_default();
            projects.entry(project).or_default().push(connection);
        }

        let mut graphs: Vec<Self> =
            projects.into_iter().map(|(project, all)| Self { project, ..Self::of(all.into_iter()) }).collect();
        graphs.sort_by_key(|graph| graph.lines.iter().map(|line| line.effect).min());
        graphs
    }

    fn of<'a>(connections: impl Iterator<Item = &'a Connection>) -> Self {
        let mut graph = Self::default();
        let mut lines = BTreeMap::new();

        for connection in connections {
            let Some(from) = &connection.from else { continue };
            let Some(to) = &connection.to else { continue };
            for end in [from, to].into_iter().filter(|end| end.kind == "container") {
                graph.hosts.entry(Group::of(end)).or_default().insert(end.node_name.clone());
            }

            let from = Group::of(from);
            let to = Group::of(to);
            let effect = match connection.refused {
                0 => PolicyEffect::Passed,
                _ if connection.audited => PolicyEffect::Audited,
                _ => PolicyEffect::Refused,
            };

            let key = (from.clone(), to.clone(), effect);
            let line = lines.entry(key).or_insert(GraphLine { from, to, effect, ports: BTreeSet::new(), count: 0 });
            line.ports.insert(connection.port.trim_end_matches("/tcp").to_owned());
            line.count += connection.open + connection.closed;
        }

        graph.omitted = lines.len().saturating_sub(MAX_LINES);
        graph.lines = lines.into_values().collect();
        // Small changes of the counts must not change the choice.
        graph.lines.sort_by_key(|line| (line.effect, Reverse(line.count.checked_ilog10())));
        graph.lines.truncate(MAX_LINES);

        // In a circle, the last line runs backwards. So the groups with clients in other projects come first.
        let entry_points: BTreeSet<Group> = graph
            .lines
            .iter()
            .filter(|line| line.from.project != line.to.project)
            .map(|line| line.to.clone())
            .collect();
        graph.lines.sort_by_key(|line| {
            (
                line.effect != PolicyEffect::Passed,
                !entry_points.contains(&line.from),
                line.from.clone(),
                line.to.clone(),
            )
        });
        graph
    }

    /// Places the groups in columns. A line gets a free cell in each column that it crosses, so it passes no box.
    pub(super) fn layout(&self) -> Layout<'_> {
        let columns = self.columns();
        let mut layout = Layout { lines: &self.lines, columns, ..Layout::default() };

        let mut groups: Vec<(&Group, usize)> = layout.columns.iter().map(|(group, column)| (*group, *column)).collect();
        groups.sort_by_key(|(_, column)| *column);
        for (group, column) in groups {
            // The servers of the group will be placed from the first free row of the next column.
            let row = layout.heights.get(&(column + 1)).copied().unwrap_or(0);
            layout.place(group, row);
        }
        layout
    }

    /// Returns, for each group, the groups to which its lines lead directly or indirectly, and the group itself. A line
    /// that would close a circle does not count.
    fn reachable(&self) -> BTreeMap<&Group, BTreeSet<&Group>> {
        let mut reachable = BTreeMap::<&Group, BTreeSet<&Group>>::new();
        for group in self.lines.iter().flat_map(|line| [&line.from, &line.to]) {
            reachable.insert(group, [group].into());
        }

        for GraphLine { from, to, .. } in &self.lines {
            let from_server = reachable[to].clone();
            if from_server.contains(from) {
                continue;
            }
            for groups in reachable.values_mut().filter(|groups| groups.contains(from)) {
                groups.extend(&from_server);
            }
        }
        reachable
    }

    /// Returns the column of each group. A line that would close a circle runs backwards.
    fn columns(&self) -> BTreeMap<&Group, usize> {
        let behind = self.reachable();

        // A client has more groups behind it than its server.
        let mut order = Vec::from_iter(behind.keys().copied());
        order.sort_by_key(|group| Reverse(behind[group].len()));

        let mut columns = BTreeMap::<&Group, usize>::new();
        for &group in &order {
            let clients = columns.iter().filter(|(client, _)| behind[*client].contains(group));
            columns.insert(group, clients.map(|(_, column)| column + 1).max().unwrap_or(0));
        }

        // A client stands directly before its first server, which keeps the lines short.
        for &group in order.iter().rev() {
            let servers = behind[group].iter().filter(|server| **server != group).map(|server| columns[server] - 1);
            if let Some(column) = servers.min() {
                columns.insert(group, column);
            }
        }
        columns
    }
}

/// Place in the grid of a layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cell {
    pub(super) column: usize,
    pub(super) row: usize,
}

/// The cells of a line, from left to right. A group that calls itself has one cell.
#[derive(Debug)]
pub(super) struct Route<'a> {
    pub(super) line: &'a GraphLine,
    pub(super) cells: Vec<Cell>,
}

/// Places of the boxes and the lines of a graph.
#[derive(Debug, Default)]
pub(super) struct Layout<'a> {
    lines: &'a [GraphLine],
    columns: BTreeMap<&'a Group, usize>,
    /// Number of used rows in each column.
    heights: BTreeMap<usize, usize>,
    pub(super) boxes: BTreeMap<&'a Group, Cell>,
    pub(super) routes: Vec<Route<'a>>,
}

impl<'a> Layout<'a> {
    pub(super) fn rows(&self) -> usize {
        self.heights.values().copied().max().unwrap_or(0)
    }

    pub(super) fn width(&self) -> usize {
        self.heights.len()
    }

    /// Takes the first free cell of a column from a row on.
    fn take(&mut self, column: usize, row: usize) -> Cell {
        let height = self.heights.entry(column).or_default();
        *height = row.max(*height) + 1;
        Cell { column, row: *height - 1 }
    }

    /// Places a group, and then everything to its right, so that an application stays together.
    fn place(&mut self, group: &'a Group, row: usize) -> Cell {
        if let Some(cell) = self.boxes.get(group) {
            return *cell;
        }

        let own = self.take(self.columns[group], row);
        self.boxes.insert(group, own);

        // The group at the left end of a line routes the line.
        let mut lines: Vec<&GraphLine> =
            self.lines.iter().filter(|line| [&line.from, &line.to].contains(&group)).collect();
        lines.retain(|line| self.columns[line.other_end(group)] >= own.column);
        lines.sort_by_key(|line| self.columns[line.other_end(group)]);

        for line in lines {
            let other = line.other_end(group);
            let other_column = self.columns[other];

            let mut cells = vec![own];
            let mut row = own.row;
            for column in own.column + 1..=other_column {
                let cell = if column < other_column { self.take(column, row) } else { self.place(other, row) };
                row = cell.row;
                cells.push(cell);
            }
            self.routes.push(Route { line, cells });
        }
        own
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_line_joins_its_boxes_and_passes_no_other(pairs in prop::collection::vec([0..8, 0..8], 0..40)) {
            let talker = |number: i32| Some(Talker { name: number.to_string(), ..Talker::default() });
            let connections =
                Vec::from_iter(pairs.iter().map(|[from, to]| Connection { from: talker(*from), to: talker(*to), ..Connection::default() }));
            let graph = Graph::of(connections.iter());
            let layout = graph.layout();

            let mut taken = BTreeSet::new();
            prop_assert!(layout.boxes.values().all(|cell| taken.insert(*cell)));
            prop_assert_eq!(layout.routes.len(), graph.lines.len());
            for Route { line, cells } in &layout.routes {
                let ends = BTreeSet::from([layout.boxes[&line.from], layout.boxes[&line.to]]);
                prop_assert_eq!(&ends, &BTreeSet::from([cells[0], cells[cells.len() - 1]]));
                prop_assert!(cells.iter().filter(|cell| !ends.contains(cell)).all(|cell| taken.insert(*cell)));
            }
        }
    }
}

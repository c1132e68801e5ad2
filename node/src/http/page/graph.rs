//! Connections as a graph of Compose services, with the clients left of their servers. Has no side effects.
//!
//! The graph has no field for an address, so that the page cannot show an outside client.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use pontoon_proto::v1::{Connection, Talker};
use pontoon_rules::connections::OUTSIDE;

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

/// What a policy does to the packets of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fate {
    Refused,
    Audited,
    Passed,
}

/// Connections of one fate from one group to another.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) from: Group,
    pub(super) to: Group,
    pub(super) fate: Fate,
    pub(super) ports: BTreeSet<String>,
    /// Number of open and of just closed connections.
    pub(super) count: u64,
}

#[derive(Debug, Default)]
pub(super) struct Graph {
    /// Compose project of the servers. Empty: none.
    pub(super) project: String,
    pub(super) lines: Vec<Line>,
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
            projects
                .entry(connection.to.iter().map(|to| Group::of(to).project).collect())
                .or_default()
                .push(connection);
        }

        let mut graphs: Vec<Self> =
            projects.into_iter().map(|(project, all)| Self { project, ..Self::of(all.into_iter()) }).collect();
        graphs.sort_by_key(|graph| graph.lines.iter().map(|line| line.fate).min());
        graphs
    }

    fn of<'a>(connections: impl Iterator<Item = &'a Connection>) -> Self {
        let mut graph = Self::default();
        let mut lines = BTreeMap::new();

        for connection in connections {
            let [Some(from), Some(to)] = [&connection.from, &connection.to] else { continue };
            for end in [from, to].into_iter().filter(|end| end.kind == "container") {
                graph.hosts.entry(Group::of(end)).or_default().insert(end.node_name.clone());
            }

            let [from, to] = [from, to].map(Group::of);
            let fate = match connection.refused {
                0 => Fate::Passed,
                _ if connection.audited => Fate::Audited,
                _ => Fate::Refused,
            };
            let key = (from.clone(), to.clone(), fate);
            let line = lines.entry(key).or_insert(Line { from, to, fate, ports: BTreeSet::new(), count: 0 });
            line.ports.insert(connection.port.trim_end_matches("/tcp").to_owned());
            line.count += connection.open + connection.closed;
        }

        graph.omitted = lines.len().saturating_sub(MAX_LINES);
        graph.lines = lines.into_values().collect();
        // Small changes of the counts must not change the choice.
        graph.lines.sort_by_key(|line| (line.fate, Reverse(line.count.checked_ilog10())));
        graph.lines.truncate(MAX_LINES);

        // In a circle, the last line runs backwards. So the groups that strangers call come first.
        let entries: BTreeSet<Group> = graph
            .lines
            .iter()
            .filter(|line| line.from.project != line.to.project)
            .map(|line| line.to.clone())
            .collect();
        graph.lines.sort_by_key(|line| {
            (line.fate != Fate::Passed, !entries.contains(&line.from), line.from.clone(), line.to.clone())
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
            layout.place(group, layout.heights.get(&(column + 1)).copied().unwrap_or(0));
        }
        layout
    }

    /// Returns the column of each group. A line that would close a circle runs backwards.
    fn columns(&self) -> BTreeMap<&Group, usize> {
        let mut behind = BTreeMap::<&Group, BTreeSet<&Group>>::new();
        for group in self.lines.iter().flat_map(|line| [&line.from, &line.to]) {
            behind.insert(group, [group].into());
        }

        for Line { from, to, .. } in &self.lines {
            let further = behind[to].clone();
            if !further.contains(from) {
                behind.values_mut().filter(|all| all.contains(from)).for_each(|all| all.extend(&further));
            }
        }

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
            columns.extend(servers.min().map(|column| (group, column)));
        }
        columns
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cell {
    pub(super) column: usize,
    pub(super) row: usize,
}

/// The cells of a line, from left to right. A group that calls itself has one cell.
#[derive(Debug)]
pub(super) struct Route<'a> {
    pub(super) line: &'a Line,
    pub(super) cells: Vec<Cell>,
}

#[derive(Debug, Default)]
pub(super) struct Layout<'a> {
    lines: &'a [Line],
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

        let other = |line: &'a Line| if line.from == *group { &line.to } else { &line.from };
        let mut lines: Vec<&Line> = self.lines.iter().filter(|line| [&line.from, &line.to].contains(&group)).collect();
        lines.retain(|line| self.columns[other(line)] >= own.column);
        lines.sort_by_key(|line| self.columns[other(line)]);

        for line in lines {
            let mut cells = vec![own];
            for column in own.column + 1..=self.columns[other(line)] {
                let row = cells[cells.len() - 1].row;
                cells.push(if column < self.columns[other(line)] {
                    self.take(column, row)
                } else {
                    self.place(other(line), row)
                });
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

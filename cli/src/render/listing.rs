//! The forms of a list: its table, its names for `--quiet`, and its rows in a template.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_proto::one_line;

use super::{NONE, table};
use crate::args::{Schema, Template};

/// The rows of a list.
#[derive(Debug)]
pub(crate) struct Listing {
    schema: Schema,
    /// Cells of the schema's columns, and then of its extras.
    rows: Vec<Vec<String>>,
    /// Labels of each row. Empty for a list without labels.
    labels: Vec<BTreeMap<String, String>>,
    /// Lines of `--quiet`.
    names: Vec<String>,
    /// Text for people, if that is not the table of the rows.
    text: Option<String>,
}

impl Listing {
    pub(super) fn new<R: Into<Vec<String>>>(
        schema: Schema,
        rows: impl IntoIterator<Item = R>,
        names: impl IntoIterator<Item = String>,
    ) -> Self {
        Self {
            schema,
            rows: rows.into_iter().map(Into::into).collect(),
            labels: Vec::new(),
            names: Vec::from_iter(names),
            text: None,
        }
    }

    /// Replaces the text for people.
    pub(super) fn with_text(self, text: String) -> Self {
        Self { text: Some(text), ..self }
    }

    /// Adds the labels of each row.
    pub(super) fn with_labels(self, labels: impl IntoIterator<Item = BTreeMap<String, String>>) -> Self {
        Self { labels: Vec::from_iter(labels), ..self }
    }

    /// Keeps each name once, in a list whose rows share names.
    pub(super) fn with_distinct_names(self) -> Self {
        Self { names: Vec::from_iter(BTreeSet::from_iter(self.names)), ..self }
    }

    /// Formats the text for people.
    pub(crate) fn text(&self) -> String {
        let columns = self.schema.columns;
        self.text.clone().unwrap_or_else(|| table(columns, self.rows.iter().map(|row| &row[..columns.len()])))
    }

    /// Formats the names, each on its own line.
    pub(crate) fn names(&self) -> String {
        self.names.iter().map(|name| format!("{name}\n")).collect()
    }

    /// Formats the rows with a template. `has_heading`: false for the later parts of a stream.
    ///
    /// # Errors
    ///
    /// When the template has an unknown field, or calls a function wrongly.
    pub(crate) fn formatted(&self, template: &Template, has_heading: bool) -> Result<String, String> {
        // A script tests for an empty value. A tab in a value would begin a column.
        let value = |cell: &String| if cell == NONE { String::new() } else { one_line(cell) };
        let rows = Vec::from_iter(self.rows.iter().enumerate().map(|(index, row)| {
            let label = |key: &str| Some(one_line(self.labels.get(index)?.get(key)?));
            template.with_labels(self.schema.fields(row.iter().map(value)), |key| label(key).unwrap_or_default())
        }));

        let heading = template.heading(&self.schema.headings())?;
        let lines = template.lines(&rows)?;
        if !template.is_table {
            return Ok(lines.iter().map(|line| format!("{line}\n")).collect());
        }

        let text = table(&Vec::from_iter(heading.split('\t')), lines.iter().map(|line| line.split('\t')));
        Ok(text.split_inclusive('\n').skip(usize::from(!has_heading)).collect())
    }
}

//! Pieces that all pages use: states, links, times, folds and tables.

use std::collections::BTreeMap;

use jiff::Timestamp;
use maud::{Markup, Render, html};

use super::PageView;
use crate::http::page::inventory::{Badge, SubnetUsage, Tone};
use crate::http::page::route::Screen;

/// Number of rows on one page of a table.
pub(super) const PAGE_ROWS: usize = 50;
/// Headings of the columns whose cells need no label on a narrow screen, besides the first column.
const UNLABELLED: [&str; 5] = ["State", "Event", "Finding", "Addresses", "Subnets"];

/// Renders the class of a tone.
impl Render for Tone {
    fn render_to(&self, html: &mut String) {
        html.push_str(match self {
            Self::Down => "down",
            Self::Impaired => "impaired",
            Self::Up => "up",
            Self::Idle => "idle",
        });
    }
}

impl Render for Badge {
    fn render(&self) -> Markup {
        html! { span.state.(self.tone) { (self.text) } }
    }
}

impl Render for SubnetUsage {
    fn render(&self) -> Markup {
        html! {
            span {
                (self.cidr) " "
                // The size of a usual IPv6 subnet has twenty digits, and never runs out.
                @if self.size > u128::from(u32::MAX) {
                    small { (counted(self.containers, "container")) }
                } @else {
                    // Rounded up, so that a single address is visible.
                    @let percent = (100 * self.used).div_ceil(self.size.max(1));
                    svg.gauge aria-hidden="true" { rect height="100%" width={ (percent) "%" } {} }
                    " " small { (counted(self.containers, "container")) ", room for " (self.size.saturating_sub(self.used)) " more" }
                }
                @if let Some(shortage) = self.shortage() { " " (shortage) }
            }
        }
    }
}

/// Link to the page of an object. An empty name renders as nothing.
#[derive(Debug, Clone, Copy)]
pub(super) enum LinkTo<'a> {
    Host(&'a str),
    Network(&'a str),
    Service { network: &'a str, name: &'a str },
    Container { host: &'a str, name: &'a str },
}

impl<'a> LinkTo<'a> {
    pub(super) fn name(self) -> &'a str {
        match self {
            Self::Host(name) | Self::Network(name) | Self::Service { name, .. } | Self::Container { name, .. } => name,
        }
    }

    pub(super) fn address(self) -> String {
        match self {
            Self::Host(name) => Screen::Host.link(&[("name", name)]),
            Self::Network(name) => Screen::Network.link(&[("name", name)]),
            Self::Service { network, name } => Screen::Service.link(&[("network", network), ("name", name)]),
            Self::Container { host, name } => Screen::Container.link(&[("host", host), ("name", name)]),
        }
    }
}

impl Render for LinkTo<'_> {
    fn render(&self) -> Markup {
        html! { @if !self.name().is_empty() { a href=(self.address()) { (self.name()) } } }
    }
}

/// Renders each value as a cell of a row.
macro_rules! cells {
    ($($value:expr),* $(,)?) => { [$(maud::Render::render(&$value)),*] };
}
pub(super) use cells;

impl PageView<'_> {
    /// Renders a section with a table, or nothing without items.
    pub(super) fn list<T, const N: usize>(
        &self,
        title: &str,
        headings: [&str; N],
        items: impl IntoIterator<Item = T>,
        row: impl Fn(T) -> [Markup; N],
    ) -> Markup {
        let items = Vec::from_iter(items);
        html! { @if !items.is_empty() { (section(title, self.table(title, PAGE_ROWS, headings, items, row))) } }
    }

    /// Renders one page of a table, without its empty columns. Each table has its own parameter for the page's number.
    pub(super) fn table<T, const N: usize>(
        &self,
        title: &str,
        page_rows: usize,
        headings: [&str; N],
        items: Vec<T>,
        row: impl Fn(T) -> [Markup; N],
    ) -> Markup {
        let id = id_of(title);
        let count = items.len();
        let pages = count.div_ceil(page_rows).max(1);
        let page = self.location.get(&id).parse::<usize>().unwrap_or(1).clamp(1, pages);
        let skipped = (page - 1) * page_rows;

        let rows: Vec<_> = items.into_iter().skip(skipped).take(page_rows).map(row).collect();
        let columns: Vec<_> = (0..N).filter(|column| rows.iter().any(|row| !is_blank(&row[*column]))).collect();
        let label =
            |column: usize| Some(headings[column]).filter(|heading| column > 0 && !UNLABELLED.contains(heading));
        let link = |page: usize| format!("{}#{id}", self.location.with(&id, &page.to_string()));

        html! {
            @if count == 0 { p.quiet { "None." } } @else {
                table {
                    thead { tr { @for &column in &columns { th scope="col" { (headings[column]) } } } }
                    tbody {
                        @for row in &rows {
                            tr { @for &column in &columns { td data-label=[label(column)] { (row[column]) } } }
                        }
                    }
                }
            }
            @if pages > 1 {
                nav.row.more aria-label={ "Pages of " (title) } {
                    small { (skipped + 1) " to " (skipped + rows.len()) " of " (count) }
                    @if page > 1 { a href=(link(page - 1)) { "Previous" } }
                    @if page < pages { a href=(link(page + 1)) { "Next" } }
                }
            }
        }
    }
}

/// Returns whether markup renders as nothing.
pub(super) fn is_blank(markup: &Markup) -> bool {
    markup.0.is_empty()
}

/// Returns the HTML id of the section with this title.
fn id_of(title: &str) -> String {
    title.to_lowercase().replace(' ', "-")
}

pub(super) fn section(title: &str, content: Markup) -> Markup {
    html! { section id=(id_of(title)) { h2 { (title) } (content) } }
}

/// Renders content that is folded away, or nothing without content.
pub(super) fn fold(id: &str, summary: &str, content: Markup) -> Markup {
    html! { @if !is_blank(&content) { details id={ "fold-" (id) } { summary { (summary) } (content) } } }
}

/// Renders terms with their values, except for empty values.
pub(super) fn facts(facts: &[(&str, &dyn Render)]) -> Markup {
    let facts = facts.iter().map(|(term, value)| (term, value.render())).filter(|(_, value)| !is_blank(value));
    html! { dl { @for (term, value) in facts { dt { (term) } dd { (value) } } } }
}

/// Renders each value on its own line.
pub(super) fn lines(values: impl IntoIterator<Item = impl Render>) -> Markup {
    html! { @for value in values { div { (value) } } }
}

/// Renders values with commas between them. An `Option` renders as its value, or as nothing.
pub(super) fn joined(values: impl IntoIterator<Item = impl Render>) -> Markup {
    html! { @for (index, value) in values.into_iter().enumerate() { @if index > 0 { ", " } (value) } }
}

/// Returns each entry as `KEY=VALUE`.
pub(super) fn pairs<V: std::fmt::Display>(map: &BTreeMap<String, V>) -> impl Iterator<Item = String> {
    map.iter().map(|(key, value)| format!("{key}={value}"))
}

/// Renders the number of objects in each condition, the worst first.
pub(super) fn tally<'a>(badges: impl IntoIterator<Item = &'a Badge>) -> Markup {
    let mut counts = BTreeMap::<&Badge, usize>::new();
    for badge in badges {
        *counts.entry(badge).or_default() += 1;
    }

    html! { @for (badge, count) in counts { (badge.tone.badge(format!("{}: {count}", badge.text))) " " } }
}

/// Renders a time in UTC (RFC 3339), or nothing for 0. `page.js` shows the time in the reader's zone.
pub(super) fn time(ms: u64) -> Markup {
    let time = i64::try_from(ms).ok().filter(|&ms| ms != 0).and_then(|ms| Timestamp::from_millisecond(ms).ok());
    html! { @if let Some(text) = time.map(|time| format!("{time:.0}")) { time datetime=(text) { (text) } } }
}

/// Returns a number with a noun, in the plural unless the number is 1.
pub(super) fn counted(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

//! Pieces that all pages use: states, links, times, folds and tables.

use std::collections::BTreeMap;

use jiff::Timestamp;
use maud::{Markup, Render, html};

use super::PageView;
use crate::http::page::inventory::{Badge, Fill, Tone};
use crate::http::page::route::Screen;

/// Number of rows on one page of a table.
pub(super) const PAGE_ROWS: usize = 50;
/// Headings of the columns whose cells need no label on a narrow screen, besides the first column.
const OBVIOUS: [&str; 5] = ["State", "Event", "Finding", "Addresses", "Subnets"];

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

impl Render for Fill {
    fn render(&self) -> Markup {
        html! {
            span {
                (self.cidr) " "
                // The size of a usual IPv6 subnet has twenty digits, and never runs out.
                @if self.size > u128::from(u32::MAX) {
                    small { (self.used) " in use" }
                } @else {
                    svg.gauge aria-hidden="true" { rect height="100%" width={ ((100 * self.used).div_ceil(self.size.max(1))) "%" } {} }
                    " " small { (self.used) " of " (self.size) " in use" }
                }
                @if let Some(shortage) = self.shortage() { " " (shortage) }
            }
        }
    }
}

/// Link to the page of an object. An empty name renders as nothing.
#[derive(Debug, Clone, Copy)]
pub(super) enum To<'a> {
    Host(&'a str),
    Network(&'a str),
    /// Network and name.
    Service(&'a str, &'a str),
    /// Host and name.
    Container(&'a str, &'a str),
}

impl<'a> To<'a> {
    pub(super) fn name(self) -> &'a str {
        let (Self::Host(name) | Self::Network(name) | Self::Service(_, name) | Self::Container(_, name)) = self;
        name
    }

    pub(super) fn address(self) -> String {
        match self {
            Self::Host(name) => Screen::Host.link(&[("name", name)]),
            Self::Network(name) => Screen::Network.link(&[("name", name)]),
            Self::Service(network, name) => Screen::Service.link(&[("network", network), ("name", name)]),
            Self::Container(host, name) => Screen::Container.link(&[("host", host), ("name", name)]),
        }
    }
}

impl Render for To<'_> {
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
        let (id, count) = (id_of(title), items.len());
        let pages = count.div_ceil(page_rows).max(1);
        let page = self.location.get(&id).parse::<usize>().unwrap_or(1).clamp(1, pages);
        let skipped = (page - 1) * page_rows;
        let rows: Vec<_> = items.into_iter().skip(skipped).take(page_rows).map(row).collect();
        let columns: Vec<_> = (0..N).filter(|column| rows.iter().any(|row| !row[*column].0.is_empty())).collect();
        let label = |column: usize| Some(headings[column]).filter(|heading| column > 0 && !OBVIOUS.contains(heading));
        let link = |page: usize| format!("{}#{id}", self.location.with(&id, &page.to_string()));
        html! {
            @if count == 0 { p.quiet { "None." } } @else {
                table {
                    thead { tr { @for &column in &columns { th scope="col" { (headings[column]) } } } }
                    tbody { @for row in &rows { tr { @for &column in &columns { td data-label=[label(column)] { (row[column]) } } } } }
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

fn id_of(title: &str) -> String {
    title.to_lowercase().replace(' ', "-")
}

pub(super) fn section(title: &str, content: Markup) -> Markup {
    html! { section id=(id_of(title)) { h2 { (title) } (content) } }
}

/// Renders content that is folded away, or nothing without content.
pub(super) fn fold(id: &str, summary: &str, content: Markup) -> Markup {
    html! { @if !content.0.is_empty() { details id={ "fold-" (id) } { summary { (summary) } (content) } } }
}

/// Renders terms with their values, except for empty values.
pub(super) fn facts(facts: &[(&str, &dyn Render)]) -> Markup {
    let facts = facts.iter().map(|(term, value)| (term, value.render())).filter(|(_, value)| !value.0.is_empty());
    html! { dl { @for (term, value) in facts { dt { (term) } dd { (value) } } } }
}

pub(super) fn lines(values: impl IntoIterator<Item = impl Render>) -> Markup {
    html! { @for value in values { div { (value) } } }
}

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
    badges.into_iter().for_each(|badge| *counts.entry(badge).or_default() += 1);
    html! { @for (badge, count) in counts { (badge.tone.says(format!("{}: {count}", badge.text))) " " } }
}

/// Renders a time in UTC (RFC 3339), or nothing for 0. `page.js` shows the time in the reader's zone.
pub(super) fn time(ms: u64) -> Markup {
    let time = i64::try_from(ms).ok().filter(|&ms| ms != 0).and_then(|ms| Timestamp::from_millisecond(ms).ok());
    html! { @if let Some(text) = time.map(|time| format!("{time:.0}")) { time datetime=(text) { (text) } } }
}

pub(super) fn counted(count: usize, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

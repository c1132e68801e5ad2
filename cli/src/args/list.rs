//! The options that all lists share: `--filter`, `--quiet` and `--format`.

use clap::{Arg, Args};

use super::filter::{self, Keys, Matching, Sieve};
use super::template::{Fields, Layout, field_list};
use super::value::Pair;

/// Headings whose fields keep their capitals.
const ACRONYMS: [&str; 5] = ["ID", "MAC", "MTU", "VNI", "VTEP"];

/// Options of a list. [`Schema::options`] adds the help and the parsers.
#[derive(Debug, Args)]
// `--format` takes the place of the global option with the same id, which receives the value.
#[command(arg = Arg::new("format").long("format").value_name("FORMAT").value_parser(Layout::parse))]
pub(crate) struct ListOptions {
    #[arg(short, long = "filter", value_name = "FILTER")]
    pub(crate) filters: Vec<Pair>,
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Print the whole ids of containers; no other value is ever cut
    #[arg(long)]
    pub(crate) no_trunc: bool,
}

/// The columns, fields and filters of a list.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Schema {
    /// Headings of the table. Each column is also a field of templates.
    pub(crate) columns: &'static [&'static str],
    /// Headings of the fields that only templates have. In templates, an extra hides a column with its heading.
    pub(crate) extras: &'static [&'static str],
    pub(crate) filters: Keys,
    pub(crate) matching: Matching,
    /// Subject of `--quiet`, in the plural.
    pub(crate) quiet: &'static str,
}

impl Schema {
    /// Returns a function that fits the [`ListOptions`] of a command to this list.
    pub(super) fn options(self) -> impl Fn(Arg) -> Arg {
        move |option| match option.get_id().as_str() {
            "filters" => {
                option.value_parser(filter::parser(self.filters, self.matching)).help(filter::help(self.filters))
            }
            "quiet" => option.help(format!("Print only {}", self.quiet)),
            "format" => option.value_parser(move |text: &str| self.layout(text)).help(format!(
                "table, json, yaml, or a Go template as in Docker, also after the word table. Fields: {}",
                field_list(&self.headings())
            )),
            _ => option,
        }
    }

    /// Parses `--format`, and checks the fields of a template.
    fn layout(self, text: &str) -> Result<Layout, String> {
        let layout = Layout::parse(text)?;
        if let Layout::Template(template) = &layout {
            template.heading(&self.headings())?;
        }
        Ok(layout)
    }

    /// Returns the filters of a command.
    pub(crate) fn sieve(self, options: &ListOptions) -> Sieve<'_> {
        Sieve::new(self.filters, self.matching, &options.filters)
    }

    /// Returns the heading of each field.
    pub(crate) fn headings(self) -> Fields {
        self.fields(self.columns.iter().chain(self.extras).map(ToString::to_string))
    }

    /// Names the cells of a row: first those of the columns, and then the extras.
    pub(crate) fn fields(self, cells: impl IntoIterator<Item = String>) -> Fields {
        self.columns.iter().chain(self.extras).map(|heading| field_name(heading)).zip(cells).collect()
    }
}

/// Converts a heading such as `OPEN ON` to the name `OpenOn`.
fn field_name(heading: &str) -> String {
    if heading == "IPV6" {
        return "IPv6".to_owned();
    }
    if ACRONYMS.contains(&heading) {
        return heading.to_owned();
    }
    heading.split(' ').flat_map(|word| [word[..1].to_owned(), word[1..].to_lowercase()]).collect()
}

//! `--format`: an output format, or a Go template as in Docker.

use std::collections::BTreeMap;

use clap::ValueEnum;
use gotmpl::{MissingKey, TemplateError, ToValue, Value};
use pontoon_proto::value::keyword;

/// A function of templates.
type Function = fn(&[Value]) -> Result<String, TemplateError>;

/// Docker's functions that apply to texts. Go's own functions, such as `printf`, come with the library.
const FUNCTIONS: [(&str, Function); 4] = [
    ("json", json),
    ("lower", |values| Ok(text(values)?.to_lowercase())),
    ("upper", |values| Ok(text(values)?.to_uppercase())),
    ("truncate", truncate),
];

/// Values of one row, by the names of the fields.
pub(crate) type Fields = BTreeMap<String, String>;

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Text for people
    Table,
    /// JSON, for scripts
    Json,
    /// YAML, for scripts
    Yaml,
}

/// Value of `--format`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Layout {
    /// A value of `--output`.
    Output(Format),
    /// A template for each row of a list.
    Template(Template),
}

impl Layout {
    /// Parses the option. The fields of a template are not checked yet.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if let Ok(format) = Format::from_str(&keyword(text), false) {
            return Ok(Self::Output(format));
        }
        if !text.contains("{{") {
            return Err("use table, json or yaml; a list also takes a template, such as '{{.Name}}'".to_owned());
        }

        let columns = text.strip_prefix("table").map(|rest| rest.trim_matches(' '));
        let source = columns.unwrap_or(text).replace("\\t", "\t").replace("\\n", "\n");
        let template = Template { source, is_table: columns.is_some() };

        template.compile(false).map_err(|error| error.to_string())?;
        Ok(Self::Template(template))
    }
}

/// A template with a valid syntax.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Template {
    source: String,
    /// True after the word `table`: the output has headings, and tabs separate its columns.
    pub(crate) is_table: bool,
}

impl Template {
    /// Returns the line of the headings. An error names the valid fields, also for a list without rows.
    pub(crate) fn heading(&self, headings: &Fields) -> Result<String, String> {
        match self.compile(true).and_then(|template| template.execute_to_string(&headings.to_value())) {
            Err(error @ TemplateError::MissingKey { .. }) => Err(explain(&error, headings)),
            // A call such as `slice .ID 0 4` can fit each row, but not the heading.
            line => Ok(line.unwrap_or_default()),
        }
    }

    /// Returns a line for each row.
    pub(crate) fn lines(&self, rows: &[Fields]) -> Result<Vec<String>, String> {
        let template = self.compile(false).map_err(|error| error.to_string())?;
        let line = |row: &Fields| template.execute_to_string(&row.to_value()).map_err(|error| explain(&error, row));
        rows.iter().map(line).collect()
    }

    /// Compiles the template. For the headings, Docker's functions leave their text as it is.
    fn compile(&self, for_headings: bool) -> Result<gotmpl::Template, TemplateError> {
        let mut template = gotmpl::Template::new("format").missing_key(MissingKey::Error);
        for (name, function) in FUNCTIONS {
            let function: Function = if for_headings { text } else { function };
            template = template.func(name, move |values| function(values).map(Value::from));
        }
        template.parse(&self.source)
    }
}

fn explain(error: &TemplateError, fields: &Fields) -> String {
    match error {
        TemplateError::MissingKey { key } => format!("unknown field .{key}: use {}", field_list(fields)),
        other => other.to_string(),
    }
}

/// Returns the names of the fields, as a template writes them.
pub(super) fn field_list(fields: &Fields) -> String {
    Vec::from_iter(fields.keys().map(|name| format!(".{name}"))).join(", ")
}

/// Returns the first argument of a function.
fn text(values: &[Value]) -> Result<String, TemplateError> {
    values.first().map(ToString::to_string).ok_or_else(|| TemplateError::Exec("a function lacks its text".to_owned()))
}

/// Encodes a field, or the whole row.
fn json(values: &[Value]) -> Result<String, TemplateError> {
    let encoded = match values {
        [Value::Map(row)] => serde_json::Value::from_iter(row.iter().map(|(name, value)| (&**name, value.to_string()))),
        _ => text(values)?.into(),
    };
    Ok(encoded.to_string())
}

fn truncate(values: &[Value]) -> Result<String, TemplateError> {
    let length = values.get(1).and_then(Value::as_int).and_then(|length| usize::try_from(length).ok());
    let length = length.ok_or_else(|| TemplateError::Exec("use truncate .FIELD LENGTH".to_owned()))?;
    Ok(text(values)?.chars().take(length).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(text: &str) -> Template {
        let Ok(Layout::Template(template)) = Layout::parse(text) else { panic!("{text} is no template") };
        template
    }

    fn row(name: &str, image: &str) -> Fields {
        Fields::from([("Names".into(), name.into()), ("Image".into(), image.into())])
    }

    #[test]
    fn the_templates_of_docker_work() {
        for (text, line) in [
            ("{{.Names}}", "web"),
            (r"{{.Names}}\t{{ .Image }}", "web\tnginx"),
            (r"table {{upper .Names}}\t{{truncate .Image 2}}", "WEB\tng"),
            ("{{json .}}", r#"{"Image":"nginx","Names":"web"}"#),
            ("{{json .Names}}", r#""web""#),
            (r#"{{if eq .Image "nginx"}}{{printf "%-4s|" .Names}}{{end}}"#, "web |"),
        ] {
            assert_eq!(template(text).lines(&[row("web", "nginx")]), Ok(vec![line.to_owned()]), "{text}");
        }

        let heading = template("table {{lower .Names}} {{truncate .Image 2}}").heading(&row("NAMES", "IMAGE"));
        assert_eq!(heading.as_deref(), Ok("NAMES IMAGE"));
    }

    #[test]
    fn an_unknown_field_is_an_error_that_lists_the_fields() {
        let expected = "unknown field .Size: use .Image, .Names";
        assert_eq!(template("{{.Size}}").heading(&row("", "")).unwrap_err(), expected);
        assert_eq!(template("{{if .Image}}{{.Size}}{{end}}").lines(&[row("a", "b")]).unwrap_err(), expected);
    }
}

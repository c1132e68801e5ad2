//! `--format`: an output format, or a Go template as in Docker.

use std::collections::BTreeMap;

use clap::ValueEnum;
use gotmpl::{MissingKey, TemplateError, ToValue, Value};
use pontoon_proto::value::keyword;
use regex_lite::{Captures, Regex};

/// A function of templates.
type Function = fn(&[Value]) -> Result<Value, TemplateError>;

/// Docker's functions. Go's own functions, such as `printf`, come with the library.
const FUNCTIONS: [(&str, Function); 8] = [
    ("join", join),
    ("json", json),
    ("lower", |values| Ok(text(values)?.to_lowercase().into())),
    ("pad", pad),
    ("split", split),
    ("title", title),
    ("truncate", truncate),
    ("upper", |values| Ok(text(values)?.to_uppercase().into())),
];

/// Start of the hidden field that holds the value of one label. The library has no methods such as `.Label`.
const LABEL_FIELD: &str = "label ";
/// Field with all labels of a row.
const LABELS: &str = "Labels";
/// Fields of `docker ps` that no host reports.
const ONLY_IN_DOCKER: [&str; 5] = ["Command", "LocalVolumes", "Mounts", "Platform", "Size"];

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
        let template = Template::new(&source, columns.is_some());

        template.compile(false).map_err(|error| with_cure(&error))?;
        Ok(Self::Template(template))
    }
}

/// A template with a valid syntax.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Template {
    source: String,
    /// Keys of the calls of `.Label`.
    pub(crate) label_keys: Vec<String>,
    /// True after the word `table`: the output has headings, and tabs separate its columns.
    pub(crate) is_table: bool,
}

impl Template {
    /// Replaces each `.Label "KEY"` with a hidden field.
    fn new(source: &str, is_table: bool) -> Self {
        let call = pattern(r#"\$?\.Label\s+(?:"([^"\\]*)"|`([^`"\\]*)`)"#);
        let mut label_keys = Vec::new();

        let source = pattern(r"(?s)\{\{.*?\}\}").replace_all(source, |action: &Captures<'_>| {
            let replaced = call.replace_all(&action[0], |found: &Captures<'_>| {
                let key = found.get(1).or(found.get(2)).map_or("", |key| key.as_str());
                label_keys.push(key.to_owned());
                format!(r#"(index $ "{LABEL_FIELD}{key}")"#)
            });
            replaced.into_owned()
        });
        Self { source: source.into_owned(), label_keys, is_table }
    }

    /// Returns whether the template names the field with all labels.
    pub(crate) fn names_all_labels(&self) -> bool {
        pattern(r#"\.Labels\b|"Labels""#).is_match(&self.source)
    }

    /// Returns whether the template takes the row as a whole, as `{{json .}}` does.
    pub(crate) fn takes_whole_row(&self) -> bool {
        pattern(r"\{\{(?:[^}]*[\s(])?[.$]\s*(?:[|)]|-?\}\})").is_match(&self.source)
    }

    /// Adds the values for `.Label` to a row.
    pub(crate) fn with_labels(&self, mut row: Fields, value: impl Fn(&str) -> String) -> Fields {
        row.extend(self.label_keys.iter().map(|key| (format!("{LABEL_FIELD}{key}"), value(key))));
        row
    }

    /// Returns the line of the headings. An error names the valid fields, also for a list without rows.
    pub(crate) fn heading(&self, headings: &Fields) -> Result<String, String> {
        if !self.label_keys.is_empty() && !headings.contains_key(LABELS) {
            return Err(format!("this list has no field .Label: use {}", field_list(headings)));
        }

        // As in Docker, the last part of a label's key is its heading.
        let of_label = |key: &str| key.rsplit('.').next().unwrap_or(key).replace(['-', '_'], " ").to_uppercase();
        let row = self.with_labels(headings.clone(), of_label).to_value();

        match self.compile(true).and_then(|template| template.execute_to_string(&row)) {
            Err(error @ TemplateError::MissingKey { .. }) => Err(explain(&error, headings)),
            // A call such as `slice .ID 0 4` can fit each row, but not the heading.
            line => Ok(line.unwrap_or_default()),
        }
    }

    /// Returns a line for each row.
    pub(crate) fn lines(&self, rows: &[Fields]) -> Result<Vec<String>, String> {
        let template = self.compile(false).map_err(|error| with_cure(&error))?;
        let line = |row: &Fields| template.execute_to_string(&row.to_value()).map_err(|error| explain(&error, row));
        rows.iter().map(line).collect()
    }

    /// Compiles the template. For the headings, Docker's functions leave their text as it is.
    fn compile(&self, for_headings: bool) -> Result<gotmpl::Template, TemplateError> {
        let mut template = gotmpl::Template::new("format").missing_key(MissingKey::Error);
        for (name, function) in FUNCTIONS {
            let function: Function = if for_headings { unchanged } else { function };
            template = template.func(name, function);
        }
        template.parse(&self.source)
    }
}

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the patterns are constants, and tests use each of them")
}

fn explain(error: &TemplateError, fields: &Fields) -> String {
    match error {
        TemplateError::MissingKey { key } if key == "Label" && fields.contains_key(LABELS) => {
            r#".Label needs a key in double quotes: write {{.Label "KEY"}}"#.to_owned()
        }
        TemplateError::MissingKey { key } if ONLY_IN_DOCKER.contains(&key.as_str()) => {
            format!("only Docker knows .{key}: run docker ps on each host, or use {}", field_list(fields))
        }
        TemplateError::MissingKey { key } => format!("unknown field .{key}: use {}", field_list(fields)),
        other => with_cure(other),
    }
}

/// Adds a cure to an error of the library.
fn with_cure(error: &TemplateError) -> String {
    let functions = FUNCTIONS.map(|(name, _)| name).join(", ");
    let cure = match error {
        TemplateError::UndefinedFunction(_) => {
            format!("begin a field with a dot, as in {{{{.Name}}}}, or use {functions} or a function of Go")
        }
        TemplateError::Parse { .. } | TemplateError::Lex { .. } => format!(
            "write a field as {{{{.Name}}}}, close each if with {{{{end}}}}, and put the template in single quotes; \
             the functions are {functions} and those of Go"
        ),
        _ => r#"each field is a plain text: write {{.Name}}, {{truncate .Name 5}} or {{.Label "KEY"}}"#.to_owned(),
    };
    format!("{error}; {cure}")
}

/// Returns the names of the fields, as a template writes them.
pub(super) fn field_list(fields: &Fields) -> String {
    let names = fields.keys().filter(|name| !name.starts_with(LABEL_FIELD)).map(|name| format!(".{name}"));
    let label = fields.contains_key(LABELS).then(|| r#".Label "KEY""#.to_owned());
    Vec::from_iter(names.chain(label)).join(", ")
}

/// Returns the first argument of a function.
fn text(values: &[Value]) -> Result<String, TemplateError> {
    values.first().map(ToString::to_string).ok_or_else(|| TemplateError::Exec("a function lacks its text".to_owned()))
}

/// Returns an argument that counts characters. `usage`: the form of the call.
fn count(values: &[Value], index: usize, usage: &str) -> Result<usize, TemplateError> {
    let count = values.get(index).and_then(Value::as_int).and_then(|count| u16::try_from(count).ok());
    count.map(usize::from).ok_or_else(|| misuse(usage))
}

fn misuse(usage: &str) -> TemplateError {
    TemplateError::Exec(format!("use {usage}"))
}

fn unchanged(values: &[Value]) -> Result<Value, TemplateError> {
    text(values).map(Value::from)
}

/// Encodes a field, a list, or the whole row.
fn json(values: &[Value]) -> Result<Value, TemplateError> {
    let encoded = match values {
        [Value::Map(row)] => {
            let fields = row.iter().filter(|(name, _)| !name.starts_with(LABEL_FIELD));
            serde_json::Value::from_iter(fields.map(|(name, value)| (&**name, value.to_string())))
        }
        [Value::List(items)] => items.iter().map(ToString::to_string).collect(),
        _ => text(values)?.into(),
    };
    Ok(encoded.to_string().into())
}

fn truncate(values: &[Value]) -> Result<Value, TemplateError> {
    let length = count(values, 1, "truncate .FIELD LENGTH")?;
    Ok(String::from_iter(text(values)?.chars().take(length)).into())
}

fn split(values: &[Value]) -> Result<Value, TemplateError> {
    let [Value::String(whole), Value::String(separator)] = values else { return Err(misuse(r#"split .FIELD ",""#)) };
    Ok(Value::List(whole.split(&**separator).map(|part| part.to_owned().into()).collect()))
}

fn join(values: &[Value]) -> Result<Value, TemplateError> {
    let [Value::List(items), Value::String(separator)] = values else {
        return Err(misuse(r#"join (split .FIELD ",") " ""#));
    };
    Ok(Vec::from_iter(items.iter().map(ToString::to_string)).join(separator).into())
}

/// Puts blanks around a text, unless the text is empty.
fn pad(values: &[Value]) -> Result<Value, TemplateError> {
    let usage = "pad .FIELD BEFORE AFTER";
    let before = " ".repeat(count(values, 1, usage)?);
    let after = " ".repeat(count(values, 2, usage)?);

    let text = text(values)?;
    Ok(if text.is_empty() { text } else { format!("{before}{text}{after}") }.into())
}

/// Begins each word with a capital letter.
fn title(values: &[Value]) -> Result<Value, TemplateError> {
    let text = text(values)?;
    let capitalised = pattern(r"\b[a-z]").replace_all(&text, |first: &Captures<'_>| first[0].to_uppercase());
    Ok(capitalised.into_owned().into())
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
            (r#"{{index (split .Image "i") 0}} {{join (split .Image "n") "-"}}"#, "ng -gi-x"),
            (r#"{{json (split .Image "i")}}"#, r#"["ng","nx"]"#),
            ("{{pad (title .Names) 1 2}}", " Web  "),
            (r#"{{if eq .Image "nginx"}}{{printf "%-4s|" .Names}}{{end}}"#, "web |"),
        ] {
            assert_eq!(template(text).lines(&[row("web", "nginx")]), Ok(vec![line.to_owned()]), "{text}");
        }

        let heading = template("table {{lower .Names}} {{truncate .Image 2}}").heading(&row("NAMES", "IMAGE"));
        assert_eq!(heading.as_deref(), Ok("NAMES IMAGE"));
    }

    #[test]
    fn an_unknown_field_is_an_error_that_lists_the_fields() {
        let expected = "unknown field .Colour: use .Image, .Names";
        assert_eq!(template("{{.Colour}}").heading(&row("", "")).unwrap_err(), expected);
        assert_eq!(template("{{if .Image}}{{.Colour}}{{end}}").lines(&[row("a", "b")]).unwrap_err(), expected);
    }

    #[test]
    fn a_template_reads_single_labels() {
        let template = template(r#"table {{.Label "a.my-key"}} {{upper (.Label `b`)}} .Label "c" {{json .}}"#);
        let fields = Fields::from([(LABELS.into(), "all".into())]);
        assert_eq!(template.label_keys, ["a.my-key", "b"]);

        let lines = template.lines(&[template.with_labels(fields.clone(), str::to_owned)]).unwrap();
        assert_eq!(lines, [r#"a.my-key B .Label "c" {"Labels":"all"}"#]);
        assert!(template.heading(&fields).unwrap().starts_with("MY KEY B "));
        assert!(template.heading(&row("", "")).unwrap_err().starts_with("this list has no field .Label"));
    }

    #[test]
    fn a_template_tells_whether_it_prints_all_labels() {
        for (text, expected) in [
            ("{{.Labels}}", [true, false]),
            ("{{json .}}", [false, true]),
            ("{{ . | json }}", [false, true]),
            (r#"{{.Names}}. {{.Label "a"}}"#, [false, false]),
        ] {
            assert_eq!([template(text).names_all_labels(), template(text).takes_whole_row()], expected, "{text}");
        }
    }

    #[test]
    fn an_error_of_the_library_gets_a_cure() {
        for text in ["{{.Names", "{{Names}}", "{{.Names .Image}}", "{{.Label .Names}}"] {
            let error = Layout::parse(text).and_then(|_| template(text).lines(&[row("a", "b")])).unwrap_err();
            assert!(error.contains("{{.Name}}"), "{text}: {error}");
        }
    }
}

//! Docker's `--format`: Go templates with Docker's functions, and tables.
//! Source: Docker's manual, "Format command and log output".

use std::sync::Arc;

use anyhow::{Context as _, Result};
use gotmpl::{Template, TemplateError, Value};
use regex::Regex;
use serde_json::Value as Json;

/// The narrowest column of a table, with its gap.
const MIN_COLUMN_WIDTH: usize = 10;
const COLUMN_GAP: usize = 3;

/// The library knows only maps, so these patterns replace what needs a method or a struct of Go.
const REWRITES: [(&str, &str); 3] = [
    (r#"(^|[^\w)])\.Label\s+(["`$(])"#, "$1 label $2"),
    (
        r"\{\{\s*\.IPAM\.Config\s*\}\}",
        r#"[{{range .IPAM.Config}}{{printf "{%s  %s map[]}" .Subnet .Gateway}}{{end}}]"#,
    ),
    (r"(\{\{[^}]*\.)Subnets\b", "${1}subnets"),
];

/// Formats one object. `labels` are those of a row of a list, for the method `Label`.
pub fn render(format: &str, object: &Json, labels: &Json) -> Result<String> {
    if format == "json" {
        return Ok(object.to_string());
    }
    let mut source = format.to_owned();
    for (pattern, replacement) in REWRITES {
        source = Regex::new(pattern)?
            .replace_all(&source, replacement)
            .into_owned();
    }
    let labels = to_template(labels);
    let template = Template::new("format")
        .func("label", move |keys| index(&labels, keys))
        .func("index", |args| index(argument(args, 0)?, &args[1..]))
        .func("json", |args| Ok(string(to_json(argument(args, 0)?).to_string())))
        .func("lower", |args| Ok(string(text(args, 0)?.to_lowercase())))
        .func("upper", |args| Ok(string(text(args, 0)?.to_uppercase())))
        .func("title", |args| Ok(string(title(&text(args, 0)?))))
        .func("truncate", |args| {
            let start = String::from_iter(text(args, 0)?.chars().take(count(args, 1)?));
            Ok(string(start))
        })
        .func("pad", |args| {
            let text = text(args, 0)?;
            if text.is_empty() {
                return Ok(string(text));
            }
            Ok(string(
                " ".repeat(count(args, 1)?) + &text + &" ".repeat(count(args, 2)?),
            ))
        })
        .func("split", |args| {
            let (whole, separator) = (text(args, 0)?, text(args, 1)?);
            Ok(Value::List(whole.split(&separator).map(string).collect()))
        })
        .func("join", |args| match argument(args, 0)? {
            Value::List(items) => {
                let items = Vec::from_iter(items.iter().map(Value::to_string));
                Ok(string(items.join(&text(args, 1)?)))
            }
            _ => Err(TemplateError::Exec("join takes a list".into())),
        })
        .parse(&source)
        .context("template parsing error")?;
    let mut object = object.clone();
    add_go_names(&mut object);
    Ok(template.execute_to_string(&to_template(&object))?)
}

/// Adds the fields that Go's structs name differently from their JSON.
fn add_go_names(object: &mut Json) {
    if let Some(id) = object.get("Id").cloned() {
        object["ID"] = id;
    }
    let subnets = object.get_mut("subnets").and_then(Json::as_array_mut);
    for subnet in subnets.into_iter().flatten() {
        subnet["Subnet"] = subnet["subnet"].clone();
        subnet["Gateway"] = subnet["gateway"].clone();
    }
}

fn argument(args: &[Value], at: usize) -> Result<&Value, TemplateError> {
    let found = args.get(at);
    found.ok_or_else(|| TemplateError::Exec("a function has too few arguments".into()))
}

fn text(args: &[Value], at: usize) -> Result<String, TemplateError> {
    argument(args, at).map(Value::to_string)
}

fn count(args: &[Value], at: usize) -> Result<usize, TemplateError> {
    let count = text(args, at)?.parse::<u16>().map(usize::from);
    count.map_err(|_| TemplateError::Exec("expected a number from 0 to 65535".into()))
}

/// Capitalizes each word.
fn title(text: &str) -> String {
    let mut titled = String::new();
    for word in text.split_inclusive(|c: char| !c.is_alphanumeric() && c != '_') {
        let mut letters = word.chars();
        titled.extend(letters.next().into_iter().flat_map(char::to_uppercase));
        titled.push_str(letters.as_str());
    }
    titled
}

fn string(text: impl Into<Arc<str>>) -> Value {
    Value::String(text.into())
}

/// Go's `index`, which gives an empty string for a key that a map of strings lacks.
fn index(whole: &Value, keys: &[Value]) -> Result<Value, TemplateError> {
    keys.iter().try_fold(whole.clone(), |whole, key| {
        Ok(match (whole.index(key)?, &whole) {
            (Value::Nil, Value::Map(map))
                if !map.is_empty() && map.values().all(|one| one.as_str().is_some()) =>
            {
                string("")
            }
            (found, _) => found,
        })
    })
}

fn to_template(json: &Json) -> Value {
    match json {
        Json::Null => Value::Nil,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => match number.as_i64() {
            Some(whole) => Value::Int(whole),
            None => Value::Float(number.as_f64().unwrap_or_default()),
        },
        Json::String(text) => string(text.as_str()),
        Json::Array(items) => Value::List(items.iter().map(to_template).collect()),
        Json::Object(fields) => {
            let fields = fields
                .iter()
                .map(|(key, value)| (key.as_str().into(), to_template(value)));
            Value::Map(Arc::new(fields.collect()))
        }
    }
}

fn to_json(value: &Value) -> Json {
    match value {
        Value::Bool(value) => (*value).into(),
        Value::Int(number) => (*number).into(),
        Value::Uint(number) => (*number).into(),
        Value::Float(number) => (*number).into(),
        Value::String(text) => (**text).into(),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(fields) => fields
            .iter()
            .map(|(key, value)| (&**key, to_json(value)))
            .collect(),
        _ => Json::Null,
    }
}

/// A row of `docker ps` or `docker network ls`.
pub struct Row {
    pub fields: Json,
    pub labels: Json,
}

/// Formats a list, after the lines that the real program has printed for the same format.
pub fn list(format: &str, header: &Json, real: &str, rows: &[Row]) -> Result<Vec<String>> {
    let columns = format.strip_prefix("table");
    let format = columns.unwrap_or(format).trim_matches(' ');
    let format = format.replace(r"\t", "\t").replace(r"\n", "\n");
    let own = rows.iter().map(|row| render(&format, &row.fields, &row.labels));
    let own = own.collect::<Result<Vec<_>>>()?;
    if columns.is_none() {
        return Ok(real.lines().map(str::to_owned).chain(own).collect());
    }
    let cells = |line: &String| Vec::from_iter(line.split('\t').map(str::to_owned));
    let mut table = split_table(real);
    if table.is_empty() {
        table.push(cells(&render(&format, header, &serde_json::json!({"": ""}))?));
    }
    table.extend(own.iter().map(cells));
    Ok(align(&table))
}

/// Cuts the lines of a table into cells, where the words of its header begin after a gap.
fn split_table(table: &str) -> Vec<Vec<String>> {
    let header = Vec::from_iter(table.lines().next().unwrap_or_default().chars());
    let is_start = |at: &usize| header[at - 2..*at] == [' ', ' '] && header[*at] != ' ';
    let mut starts = vec![0];
    starts.extend((2..header.len()).filter(is_start));
    starts.push(usize::MAX);
    let cells = |line: &str| {
        let cell = |range: &[usize]| String::from_iter(line.chars().take(range[1]).skip(range[0]));
        Vec::from_iter(starts.windows(2).map(|range| cell(range).trim().to_owned()))
    };
    table.lines().map(cells).collect()
}

/// Aligns rows with the gaps of Docker's and crictl's tables, by which scripts find the columns.
pub fn align(table: &[Vec<String>]) -> Vec<String> {
    crate::output::aligned_with(table, COLUMN_GAP, MIN_COLUMN_WIDTH)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_templates_of_kind_and_its_recipes_give_dockers_output() {
        let object = json!({
            "Id": "abc",
            "Labels": {"role": "worker"},
            "Networks": {"bridge": {"IPAddress": "10.0.0.2"}},
            "Ports": {"6443/tcp": [{"HostPort": "7"}]},
            "IPAM": {"Config": [{"Subnet": "10.0.0.0/16", "Gateway": "10.0.0.1"}]},
        });
        for (format, expected) in [
            ("{{json .Networks.kind}}", "null"),
            ("{{range .Networks}}{{.IPAddress}},{{end}}{{.ID}}", "10.0.0.2,abc"),
            (
                r#"{{index .Labels "role"}}/{{index .Labels "absent"}}"#,
                "worker/",
            ),
            (
                r#"{{with (index (index .Ports "6443/tcp") 0)}}{{.HostPort}}{{end}}"#,
                "7",
            ),
            (r#"{{.Label "role" | upper}}"#, "WORKER"),
            (
                r#"{{title "a b-c"}}{{pad (truncate .Id 2) 1 2}}{{pad "" 1 1}}"#,
                "A B-C ab  ",
            ),
            (r#"{{join (split .Id "b") "-"}}"#, "a-c"),
            ("{{ .IPAM.Config }}", "[{10.0.0.0/16  10.0.0.1 map[]}]"),
        ] {
            assert_eq!(render(format, &object, &object["Labels"]).unwrap(), expected);
        }
        assert!(render("{{join}}", &object, &Json::Null).is_err());
        assert!(render("{{.Id", &object, &Json::Null).is_err());
    }

    #[test]
    fn own_rows_join_the_table_of_the_real_program() {
        let rows = [Row {
            fields: json!({"ID": "1", "Ports": "a rather long cell", "Names": "node"}),
            labels: Json::Null,
        }];
        let real = "CONTAINER ID   PORTS     NAMES\n2                        web\n";
        let lines = list(r"table {{.ID}}\t{{.Ports}}\t{{.Names}}", &Json::Null, real, &rows).unwrap();
        let expected = [
            "CONTAINER ID   PORTS                NAMES",
            "2                                   web",
            "1              a rather long cell   node",
        ];
        assert_eq!(lines, expected);
        assert_eq!(
            list("{{.Names}}", &Json::Null, "web\n", &rows).unwrap(),
            ["web", "node"]
        );
    }
}

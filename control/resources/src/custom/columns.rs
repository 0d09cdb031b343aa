//! The `additionalPrinterColumns` of a custom resource.

use serde_json::{Value, json};

use super::json_path::JsonPath;
use crate::{
    Column, age,
    value::{int, list, text},
};

/// The columns after the name.
pub(super) struct Columns {
    pub(super) definitions: Vec<Column<String>>,
    paths: Vec<JsonPath>,
}

impl Columns {
    /// The columns of an item of `spec.versions`; the age if it has none.
    ///
    /// As in Kubernetes, a definition may have a path that does not parse. Its table then ends before that
    /// column.
    pub(super) fn new(version: &Value) -> Self {
        let age = [json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"})];
        let columns = match list(version, "additionalPrinterColumns") {
            [] => &age[..],
            columns => columns,
        };
        let define = |column: &Value| Column {
            name: text(column, "name").to_owned(),
            kind: text(column, "type").to_owned(),
            format: text(column, "format").to_owned(),
            priority: int(column, "priority")
                .and_then(|priority| priority.try_into().ok())
                .unwrap_or_default(),
            description: match text(column, "description") {
                "" => format!("The value at {}.", text(column, "jsonPath")),
                description => description.to_owned(),
            },
        };
        let paths = columns
            .iter()
            .map_while(|column| JsonPath::parse(text(column, "jsonPath")));
        let paths: Vec<JsonPath> = paths.collect();
        Self {
            definitions: columns[..paths.len()].iter().map(define).collect(),
            paths,
        }
    }

    /// The cells of an object. One whose value is absent or of another type is null.
    pub(super) fn cells<'a>(&'a self, object: &'a Value, now: i64) -> impl Iterator<Item = Value> + 'a {
        self.definitions
            .iter()
            .zip(&self.paths)
            .map(move |(column, path)| {
                let value = path.first(object).unwrap_or(&Value::Null);
                match (column.kind.as_str(), value) {
                    (_, Value::Null) => Value::Null,
                    ("date", Value::String(time)) => age::since(time, now).into(),
                    ("string", Value::String(_))
                    | ("boolean", Value::Bool(_))
                    | ("number", Value::Number(_)) => value.clone(),
                    ("string", other) => other.to_string().into(),
                    ("integer", Value::Number(number)) => number
                        .as_i64()
                        .or(number.as_f64().map(|float| float as i64))
                        .into(),
                    _ => Value::Null,
                }
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_ends_before_a_path_that_does_not_parse() {
        let columns =
            [".a", ".a[", ".a"].map(|path| json!({"name": "A", "type": "string", "jsonPath": path}));
        let columns = Columns::new(&json!({"additionalPrinterColumns": columns}));
        assert_eq!(columns.definitions.len(), 1);
        assert_eq!(Vec::from_iter(columns.cells(&json!({"a": "x"}), 0)), ["x"]);
    }
}

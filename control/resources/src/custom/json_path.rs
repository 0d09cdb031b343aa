//! The JSONPath dialect of kubectl, as far as printer columns use it: fields, indexes, wildcards and filters.

use serde_json::Value;

/// A parsed path.
#[derive(Debug)]
pub(crate) struct JsonPath(Vec<Step>);

#[derive(Debug)]
enum Step {
    Field(String),
    /// From the end if negative.
    Index(i64),
    All,
    /// The items in which a path finds something and, if given, is equal (`true`) or unequal to a value.
    Filter(JsonPath, Option<(bool, Value)>),
}

impl JsonPath {
    /// Parses a path such as `.status.conditions[?(@.type=="Ready")].status`. Filters do not nest.
    pub(crate) fn parse(mut rest: &str) -> Option<Self> {
        let mut steps = Vec::new();
        while !rest.is_empty() {
            if let Some(after) = rest.strip_prefix("[?(") {
                let (condition, after) = after.split_once(")]")?;
                steps.push(Step::filter(condition)?);
                rest = after;
            } else if let Some(after) = rest.strip_prefix('[') {
                let (inner, after) = after.split_once(']')?;
                steps.push(Step::subscript(inner.trim())?);
                rest = after;
            } else {
                let (name, after) = field(rest.strip_prefix('.')?);
                match name.trim() {
                    "" => {}
                    "*" => steps.push(Step::All),
                    name => steps.push(Step::Field(name.to_owned())),
                }
                rest = after;
            }
        }
        Some(Self(steps))
    }

    /// The first value that it finds.
    pub(crate) fn first<'a>(&self, root: &'a Value) -> Option<&'a Value> {
        let found = self.0.iter().fold(vec![root], |found, step| {
            found.into_iter().flat_map(|value| step.apply(value)).collect()
        });
        found.first().copied()
    }
}

/// Splits off a field name, in which a backslash escapes a dot.
fn field(text: &str) -> (String, &str) {
    let (mut name, mut characters) = (String::new(), text.char_indices());
    while let Some((at, c)) = characters.next() {
        match c {
            '.' | '[' => return (name, &text[at..]),
            '\\' => name.extend(characters.next().map(|(_, c)| c)),
            _ => name.push(c),
        }
    }
    (name, "")
}

fn unquote(text: &str) -> Option<&str> {
    text.strip_prefix(['"', '\''])?.strip_suffix(['"', '\''])
}

impl Step {
    fn subscript(inner: &str) -> Option<Self> {
        match (inner, unquote(inner)) {
            (_, Some(name)) => Some(Self::Field(name.replace("\\.", "."))),
            ("*" | ":", _) => Some(Self::All),
            // Only the first value is shown, so a slice is as good as its start.
            _ if inner.starts_with(':') => Some(Self::Index(0)),
            _ => inner.split(':').next()?.parse().ok().map(Self::Index),
        }
    }

    fn filter(condition: &str) -> Option<Self> {
        let equal = condition.split_once("==").map(|sides| (true, sides));
        let path = |text: &str| JsonPath::parse(text.trim().strip_prefix('@')?);
        let Some((equals, (left, right))) =
            equal.or_else(|| condition.split_once("!=").map(|sides| (false, sides)))
        else {
            return Some(Self::Filter(path(condition)?, None));
        };
        let literal = unquote(right.trim())
            .map(Value::from)
            .or_else(|| skiff_schema::parse_json(right.as_bytes()).ok())?;
        Some(Self::Filter(path(left)?, Some((equals, literal))))
    }

    fn apply<'a>(&self, value: &'a Value) -> Vec<&'a Value> {
        let items = value.as_array().map_or(&[][..], Vec::as_slice);
        match (self, value) {
            (Self::Field(name), _) => value.get(name).into_iter().collect(),
            (Self::Index(index), _) => {
                let index = if *index < 0 {
                    items.len() as i64 + index
                } else {
                    *index
                };
                usize::try_from(index)
                    .ok()
                    .and_then(|index| items.get(index))
                    .into_iter()
                    .collect()
            }
            (Self::All, Value::Object(members)) => members.values().collect(),
            (Self::All, _) => items.iter().collect(),
            (Self::Filter(path, comparison), _) => {
                let holds = |found: &Value| {
                    comparison
                        .as_ref()
                        .is_none_or(|(equals, literal)| (found == literal) == *equals)
                };
                items
                    .iter()
                    .filter(|item| path.first(item).is_some_and(holds))
                    .collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_of_printer_columns_find_their_first_value() {
        let object = json!({"labels": {"a.b/c": "x"}, "list": [{"type": "A", "n": 1}, {"type": "B", "n": 2, "extra": true}]});
        for (path, expected) in [
            (r".labels.a\.b/c", json!("x")),
            (r".labels['a\.b/c']", json!("x")),
            (".list[*].n", json!(1)),
            (".list[-1:].n", json!(2)),
            (r#".list[?(@.type=="B")].n"#, json!(2)),
            (".list[?(@.n != 1)].type", json!("B")),
            (".list[?(@.extra)].n", json!(2)),
            (".list[7].n", Value::Null),
        ] {
            assert_eq!(
                JsonPath::parse(path)
                    .unwrap()
                    .first(&object)
                    .unwrap_or(&Value::Null),
                &expected,
                "{path}"
            );
        }
        assert!(JsonPath::parse(".list[").is_none());
    }
}

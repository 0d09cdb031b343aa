//! Three-way merge of an edit with the changes that others made meanwhile.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

/// A field that both sides changed differently. `None` means removed.
#[derive(Debug)]
pub struct Conflict {
    pub path: String,
    pub ours: Option<Value>,
    pub theirs: Option<Value>,
}

/// Merges three versions of a field: the original, ours and theirs. In a conflict, our version wins.
pub fn merge(path: &str, versions: [Option<&Value>; 3], conflicts: &mut Vec<Conflict>) -> Option<Value> {
    let [base, ours, theirs] = versions;
    match versions {
        _ if ours == base || ours == theirs => theirs.cloned(),
        _ if theirs == base => ours.cloned(),
        [
            None | Some(Value::Object(_)),
            Some(Value::Object(ours)),
            Some(Value::Object(theirs)),
        ] => {
            let keys: BTreeSet<_> = ours.keys().chain(theirs.keys()).collect();
            let field = |key: &String| {
                let versions = versions.map(|version| version?.get(key));
                Some((key.clone(), merge(&format!("{path}.{key}"), versions, conflicts)?))
            };
            Some(keys.into_iter().filter_map(field).collect())
        }
        // Without the schema, only lists of the same named items are known to line up.
        _ if let Some(list) = names(base)
            && [ours, theirs]
                .into_iter()
                .all(|other| names(other).as_ref() == Some(&list)) =>
        {
            let item = |(index, name): (usize, &str)| {
                merge(
                    &format!("{path}[{name}]"),
                    versions.map(|version| version?.get(index)),
                    conflicts,
                )
            };
            Some(list.into_iter().enumerate().filter_map(item).collect())
        }
        _ => {
            conflicts.push(Conflict {
                path: path.into(),
                ours: ours.cloned(),
                theirs: theirs.cloned(),
            });
            ours.cloned()
        }
    }
}

/// Returns the names of a list's items, if every item has a name and no two are equal.
fn names(list: Option<&Value>) -> Option<Vec<&str>> {
    let names: Vec<_> = list?
        .as_array()?
        .iter()
        .map(|item| item["name"].as_str())
        .collect::<Option<_>>()?;
    (BTreeSet::from_iter(&names).len() == names.len()).then_some(names)
}

/// Returns the JSON merge patch (RFC 7386) from `old` to `new`.
pub fn patch(old: &Value, new: &Value) -> Value {
    let (Some(before), Some(after)) = (old.as_object(), new.as_object()) else {
        return new.clone();
    };
    let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let changed = keys.into_iter().filter(|key| before.get(*key) != after.get(*key));
    Map::from_iter(changed.map(|key| (key.clone(), patch(&old[key], &new[key])))).into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_different_changes_of_one_field_conflict() {
        let base = json!({"a": 1, "gone": 1, "args": [1], "list": [{"name": "x", "i": 1, "j": 1}]});
        let ours = json!({"a": 2, "args": [1, 2], "list": [{"name": "x", "i": 2, "j": 1}], "new": {"o": 1}});
        let theirs = json!({"a": 2, "gone": 2, "args": [1, 3], "list": [{"name": "x", "i": 1, "j": 3}], "new": {"t": 1}});
        let mut conflicts = Vec::new();
        let merged = merge("", [&base, &ours, &theirs].map(Some), &mut conflicts).unwrap();
        assert_eq!(
            Vec::from_iter(conflicts.iter().map(|conflict| &conflict.path)),
            [".args", ".gone"]
        );
        assert_eq!(
            patch(&theirs, &merged),
            json!({"gone": null, "args": [1, 2], "list": [{"name": "x", "i": 2, "j": 3}], "new": {"o": 1}})
        );
    }
}

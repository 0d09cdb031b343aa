//! JSON patch as Kubernetes applies it. Clients depend on its departures from RFC 6902, so no conforming
//! library will do:
//!
//! - An absent member of an existing object reads as null: `replace` sets it, and `copy` and `test` accept
//!   it.
//! - A negative index counts from the end, and `add` at -1 appends.
//! - Text before a path's first slash is ignored.
//! - Only `replace` and `test` accept the empty path.

use serde_json::{Map, Value};

use super::budget::Budget;
use crate::PatchError;

/// The most operations a JSON patch may have; Kubernetes' limit against floods of `copy`.
const MAX_OPERATIONS: usize = 10_000;

/// The most bytes that the operations `copy` of a patch may add, as in Kubernetes: each could double the
/// object.
const MAX_COPIED: usize = 3 << 20;
/// The maximum nesting of an object. JSON parsers stop at 128 levels, and a stored object must stay readable.
const MAX_DEPTH: usize = 120;

/// Applies `patch`, an array of operations, to a copy of `object`.
///
/// # Errors
/// `BadRequest` for a patch with wrong types; `Invalid` for one that does not apply. Kubernetes hides the
/// reason of the latter.
pub fn json_patch(object: &Value, patch: &Value) -> Result<Value, PatchError> {
    let operations = match patch {
        Value::Array(operations) => operations.as_slice(),
        Value::Null => &[],
        _ => {
            return Err(PatchError::BadRequest(
                "a JSON patch is an array of operations".into(),
            ));
        }
    };
    if operations.len() > MAX_OPERATIONS {
        return Err(PatchError::TooLarge(format!(
            "The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {}",
            operations.len()
        )));
    }
    if !operations.iter().all(is_well_typed) {
        return Err(PatchError::BadRequest(
            "error decoding patch: an operation is an object whose op, path and from are strings".into(),
        ));
    }
    let mut document = Document {
        root: object.clone(),
        copied_bytes: 0,
        budget: Budget::default(),
    };
    for operation in operations {
        document.apply(operation)?;
    }
    Ok(document.root)
}

fn is_well_typed(operation: &Value) -> bool {
    let is_text = |name: &str| operation[name].is_string() || operation[name].is_null();
    (operation.is_object() || operation.is_null()) && ["op", "path", "from"].into_iter().all(is_text)
}

/// The object under a patch. It has no undo log, because it is dropped on an error.
struct Document {
    root: Value,
    copied_bytes: usize,
    budget: Budget,
}

/// The place that a path names.
enum Slot<'a> {
    /// A member, which may be absent.
    Member(&'a mut Map<String, Value>, String),
    /// An index that is valid for its [`Access`].
    Item(&'a mut Vec<Value>, usize),
}

/// Whether a path names an existing item of a list, or a position to insert at.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Existing,
    Insert,
}

impl Document {
    fn apply(&mut self, operation: &Value) -> Result<(), PatchError> {
        let text = |name: &str| {
            operation[name]
                .as_str()
                .ok_or_else(|| PatchError::Invalid(format!("an operation has no {name:?}")))
        };
        // Go clients omit an empty `value`, which counts as null.
        let path = text("path")?;
        let value = &operation["value"];
        match text("op")? {
            "add" => self.put(path, Access::Insert, value.clone()),
            "replace" if path.is_empty() && value.is_object() => {
                check_depth(path, value)?;
                self.root = value.clone();
                Ok(())
            }
            "replace" => self.put(path, Access::Existing, value.clone()),
            "remove" => self.take(path).map(drop),
            "move" => {
                let moved = self.take(text("from")?)?;
                self.budget.visit(&moved)?;
                self.put(path, Access::Insert, moved)
            }
            "copy" => {
                let copy = self.copy(text("from")?)?;
                self.put(path, Access::Insert, copy)
            }
            "test" => {
                let found = if path.is_empty() {
                    &self.root
                } else {
                    self.get(path)?
                };
                if found != value {
                    return Err(PatchError::TestFailed {
                        path: path.to_owned(),
                    });
                }
                Ok(())
            }
            other => Err(PatchError::Invalid(format!("unknown operation {other:?}"))),
        }
    }

    fn get(&mut self, path: &str) -> Result<&Value, PatchError> {
        Ok(match locate(&mut self.root, path, Access::Existing)? {
            Slot::Member(members, name) => members.get(&name).unwrap_or(&Value::Null),
            Slot::Item(items, index) => &items[index],
        })
    }

    fn copy(&mut self, path: &str) -> Result<Value, PatchError> {
        let copy = self.get(path)?.clone();
        self.copied_bytes += copy.to_string().len();
        if self.copied_bytes > MAX_COPIED {
            return Err(PatchError::Invalid(format!(
                "Unable to complete the copy, the accumulated size increase of copy is {}, exceeding the limit {MAX_COPIED}",
                self.copied_bytes
            )));
        }
        Ok(copy)
    }

    fn take(&mut self, path: &str) -> Result<Value, PatchError> {
        match locate(&mut self.root, path, Access::Existing)? {
            Slot::Member(members, name) => members.remove(&name).ok_or_else(|| missing(path)),
            Slot::Item(items, index) => {
                self.budget.shift(items.len() - index)?;
                Ok(items.remove(index))
            }
        }
    }

    fn put(&mut self, path: &str, access: Access, value: Value) -> Result<(), PatchError> {
        check_depth(path, &value)?;
        match locate(&mut self.root, path, access)? {
            Slot::Member(members, name) => {
                members.insert(name, value);
            }
            Slot::Item(items, index) if access == Access::Existing => items[index] = value,
            Slot::Item(items, index) => {
                self.budget.shift(items.len() - index)?;
                items.insert(index, value);
            }
        }
        Ok(())
    }
}

fn locate<'a>(root: &'a mut Value, path: &str, access: Access) -> Result<Slot<'a>, PatchError> {
    let (parents, last) = path.rsplit_once('/').ok_or_else(|| missing(path))?;
    let parent = parents.split('/').skip(1).try_fold(root, |value, segment| {
        match slot(value, segment, Access::Existing)? {
            Slot::Member(members, name) => members.get_mut(&name),
            Slot::Item(items, index) => items.get_mut(index),
        }
    });
    parent
        .and_then(|parent| slot(parent, last, access))
        .ok_or_else(|| missing(path))
}

fn slot<'a>(parent: &'a mut Value, segment: &str, access: Access) -> Option<Slot<'a>> {
    match parent {
        Value::Object(members) => Some(Slot::Member(
            members,
            segment.replace("~1", "/").replace("~0", "~"),
        )),
        Value::Array(items) => {
            let positions = items.len() + usize::from(access == Access::Insert);
            let signed: isize = match segment {
                "-" if access == Access::Insert => -1,
                number => number.parse().ok()?,
            };
            let index = usize::try_from(signed)
                .ok()
                .or(positions.checked_add_signed(signed))?;
            (index < positions).then_some(Slot::Item(items, index))
        }
        _ => None,
    }
}

fn missing(path: &str) -> PatchError {
    PatchError::Invalid(format!(
        "operation does not apply: the object has no path {path:?}"
    ))
}

fn check_depth(path: &str, value: &Value) -> Result<(), PatchError> {
    if path.matches('/').count() + depth(value) > MAX_DEPTH {
        return Err(PatchError::Invalid(format!(
            "the object would be nested more than {MAX_DEPTH} levels deep at {path:?}"
        )));
    }
    Ok(())
}

/// Levels of objects and lists.
fn depth(value: &Value) -> usize {
    let deepest = match value {
        Value::Object(members) => members.values().map(depth).max(),
        Value::Array(items) => items.iter().map(depth).max(),
        _ => return 0,
    };
    1 + deepest.unwrap_or(0)
}

#[cfg(test)]
mod tests;

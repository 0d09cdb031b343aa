//! Validation ratcheting: an update may keep the invalid values that an earlier release stored, but may not
//! add any.
//!
//! An error is tolerated if writing the stored object back unchanged has the same error. That write changes
//! no immutable field, so errors about immutability are never tolerated. Valid updates are validated only
//! once.

use std::collections::HashMap;

use serde_json::{Value, json};

use crate::{
    FieldError, Part, Strategy, TolerableRule,
    validate::{MAX_ERRORS, OPERATION},
    value::{carry, same},
};

/// The fields that can be validated without the rest of the object.
const INDEPENDENT: [&str; 3] = ["metadata", "status", "spec.replicas"];

/// Returns the errors that an update introduces.
pub(crate) fn update(strategy: &dyn Strategy, part: Part, new: &Value, old: &Value) -> Vec<FieldError> {
    let errors = strategy.validate_update(part, new, old);
    if errors.len() < MAX_ERRORS {
        return without_stored(errors, strategy, part, new, old);
    }
    // The list of errors may be truncated, and so hide a new error. An update that changes only the
    // independent fields is validated on those alone, so that such an object can still be scaled down and
    // deleted.
    let with_independent = |from: &Value, mut to: Value| {
        INDEPENDENT.iter().for_each(|field| carry(field, from, &mut to));
        to
    };
    if !same(Some(&with_independent(old, new.clone())), Some(old)) {
        return errors;
    }
    let [new, old] = [new, old].map(|object| with_independent(object, json!({})));
    match strategy.validate_update(part, &new, &old) {
        fewer if fewer.len() < MAX_ERRORS => without_stored(fewer, strategy, part, &new, &old),
        _ => errors,
    }
}

fn without_stored(
    mut errors: Vec<FieldError>,
    strategy: &dyn Strategy,
    part: Part,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    if errors.is_empty() {
        return errors;
    }
    // Stored errors are counted, so that one of them does not excuse new copies of itself.
    let mut stored: HashMap<Fault<'_>, usize> = HashMap::new();
    for error in strategy.validate_update(part, old, old) {
        *stored.entry(Fault::new(&error, old)).or_default() += 1;
    }
    errors.retain(|error| match stored.get_mut(&Fault::new(error, new)) {
        Some(count) if *count > 0 && error.field != OPERATION => {
            *count -= 1;
            false
        }
        _ => true,
    });
    if errors.iter().all(is_consequence) {
        errors.clear();
    }
    errors
}

/// Whether an error only follows from another one, and so is tolerated whenever that one is.
pub(super) fn is_consequence(error: &FieldError) -> bool {
    error.rule == Some(TolerableRule::InvalidVolume)
}

/// The identity of an error across an update.
#[derive(PartialEq, Eq, Hash)]
struct Fault<'a> {
    /// The path without list indexes, which shift when another item is added or removed.
    field: Vec<String>,
    message: String,
    /// The value of the field, because some messages do not show it.
    value: Option<&'a Value>,
}

impl<'a> Fault<'a> {
    fn new(error: &FieldError, object: &'a Value) -> Self {
        let value = steps(&error.field).try_fold(object, |value, step| match value {
            Value::Array(items) => items.get(step.parse::<usize>().ok()?),
            _ => value.get(step),
        });
        // These errors may name a collection and quote its faulty member. The other members are free to
        // change.
        let quotes_member = matches!(error.reason, "FieldValueInvalid" | "FieldValueNotSupported");
        Self {
            field: steps(&error.field)
                .filter(|step| step.parse::<usize>().is_err())
                .map(str::to_owned)
                .collect(),
            message: error.message.clone(),
            value: value.filter(|value| !(quotes_member && (value.is_array() || value.is_object()))),
        }
    }
}

/// Splits `a.b[c.d][0]` into `a`, `b`, `c.d` and `0`.
pub(super) fn steps(path: &str) -> impl Iterator<Item = &str> {
    let steps = path.split(']').flat_map(|part| {
        let (fields, key) = part.split_once('[').unwrap_or((part, ""));
        fields.split('.').chain([key])
    });
    steps.filter(|step| !step.is_empty())
}

//! Validation of the CEL expressions of webhooks and admission policies.

use std::collections::HashSet;

use serde_json::Value;
use skiff_cel::Output;

use super::{Errors, Path, names};
use crate::{
    expression::{Scope, Usage},
    value::{list, text},
};

const MAX_MATCH_CONDITIONS: usize = 64;

/// The result types that an expression may have, and their name in an error. None means any.
pub(crate) type ResultTypes = (&'static [Output], &'static str);

pub(crate) const BOOL: ResultTypes = (&[Output::Bool], "bool");

/// Checks that an expression compiles, and that its syntax does not rule out the expected type.
pub(crate) fn compiles(
    errors: &mut Errors,
    path: &Path<'_>,
    source: &str,
    (scope, usage): (&Scope<'_>, Usage),
    (outputs, name): ResultTypes,
) {
    match scope.compile(source, usage).map(|program| program.output()) {
        Err(error) => errors.invalid(path, source, &format!("compilation failed: {error}")),
        Ok(output) if outputs.is_empty() || output == Output::Dynamic || outputs.contains(&output) => {}
        Ok(_) => errors.invalid(path, source, &format!("must evaluate to {name}")),
    }
}

/// Checks the `matchConditions` of a webhook or of a policy's `spec`.
pub(crate) fn match_conditions(errors: &mut Errors, path: &Path<'_>, owner: &Value, scope: &Scope<'_>) {
    let path = path.field("matchConditions");
    let conditions = list(owner, "matchConditions");
    if conditions.len() > MAX_MATCH_CONDITIONS {
        errors.too_many(&path, conditions.len(), MAX_MATCH_CONDITIONS);
        return;
    }
    let mut seen = HashSet::new();
    for (index, condition) in conditions.iter().enumerate() {
        let path = path.index(index);
        match text(condition, "expression").trim() {
            "" => errors.required(&path.field("expression"), ""),
            source => compiles(
                errors,
                &path.field("expression"),
                source,
                (scope, Usage::Condition),
                BOOL,
            ),
        }
        match text(condition, "name") {
            "" => errors.required(&path.field("name"), ""),
            name if !seen.insert(name) => errors.duplicate(&path.field("name"), name),
            name => errors.invalid_each(&path.field("name"), name, names::qualified_name(name)),
        }
    }
}

//! Collects validation errors, worded as the Kubernetes API server words them.

use serde_json::Value;

use super::Path;
use crate::{FieldError, TolerableRule, value::get};

/// The most errors that a response lists. One more is kept, to tell that there were others.
pub const MAX_ERRORS: usize = 100;

/// The path of an error that refuses the operation whatever it changes, as Kubernetes prints it.
pub(crate) const OPERATION: &str = "[]";

/// The errors found so far.
#[derive(Debug, Default)]
pub struct Errors(Vec<FieldError>);

impl Errors {
    /// Creates an empty collection.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the errors. Only `append` can add more than one beyond [`MAX_ERRORS`].
    pub fn into_vec(self) -> Vec<FieldError> {
        self.0
    }

    /// Adds all of `more`. Unlike [`Self::extend`], ignores the limit.
    pub(crate) fn append(&mut self, more: impl IntoIterator<Item = FieldError>) {
        self.0.extend(more);
    }

    /// Whether further errors would be dropped.
    pub fn is_full(&self) -> bool {
        self.0.len() > MAX_ERRORS
    }

    /// The reason of each error.
    pub fn reasons(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().map(|error| error.reason)
    }

    /// Adds errors that were collected apart.
    pub fn extend(&mut self, errors: impl IntoIterator<Item = FieldError>) {
        let room = (MAX_ERRORS + 1).saturating_sub(self.0.len());
        self.0.extend(errors.into_iter().take(room));
    }

    /// Marks the errors that `report` adds as those of `rule`.
    pub(crate) fn under_rule(&mut self, rule: TolerableRule, report: impl FnOnce(&mut Self)) {
        let known = self.0.len();
        report(self);
        for error in &mut self.0[known..] {
            error.rule = Some(rule);
        }
    }

    fn push(&mut self, reason: &'static str, path: &Path<'_>, title: &str, detail: &str) {
        if self.is_full() {
            return;
        }
        let colon = if detail.is_empty() { "" } else { ": " };
        self.0.push(FieldError {
            reason,
            field: if path.is_empty() {
                "<nil>".to_owned()
            } else {
                path.to_string()
            },
            message: format!("{title}{colon}{detail}"),
            rule: None,
        });
    }

    /// Reports a missing value.
    pub fn required(&mut self, path: &Path<'_>, detail: &str) {
        self.push("FieldValueRequired", path, "Required value", detail);
    }

    /// Reports an invalid value.
    pub fn invalid(&mut self, path: &Path<'_>, value: impl Into<Value>, detail: &str) {
        let title = format!("Invalid value: {}", shown(&value.into()));
        self.push("FieldValueInvalid", path, &title, detail);
    }

    /// Like [`invalid`](Self::invalid), for a value that is too large to show.
    pub fn invalid_without_value(&mut self, path: &Path<'_>, detail: &str) {
        self.push("FieldValueInvalid", path, "Invalid value", detail);
    }

    /// Reports a value of the wrong type or format.
    pub fn type_invalid(&mut self, path: &Path<'_>, value: &str, detail: &str) {
        self.push(
            "FieldValueTypeInvalid",
            path,
            &format!("Invalid value: {value:?}"),
            detail,
        );
    }

    /// An [`invalid`](Self::invalid) for each message.
    pub fn invalid_each(&mut self, path: &Path<'_>, value: &str, messages: Vec<String>) {
        for message in messages {
            self.invalid(path, value, &message);
        }
    }

    /// Reports a value that is not among the supported ones.
    pub fn not_supported(&mut self, path: &Path<'_>, value: &str, supported: &[&str]) {
        self.not_supported_value(path, &value.into(), supported);
    }

    /// Like [`not_supported`](Self::not_supported), for a value of any type.
    pub fn not_supported_value(&mut self, path: &Path<'_>, value: &Value, supported: &[&str]) {
        let supported: Vec<String> = supported.iter().map(|s| format!("{s:?}")).collect();
        let title = format!("Unsupported value: {}", shown(value));
        let detail = format!("supported values: {}", supported.join(", "));
        let report = |errors: &mut Self| errors.push("FieldValueNotSupported", path, &title, &detail);
        if value == "" {
            self.under_rule(TolerableRule::EmptyChoice, report);
        } else {
            report(self);
        }
    }

    /// Reports a duplicate.
    pub fn duplicate(&mut self, path: &Path<'_>, value: impl Into<Value>) {
        let title = format!("Duplicate value: {}", shown(&value.into()));
        self.push("FieldValueDuplicate", path, &title, "");
    }

    /// Reports a field that may not be set or changed here.
    pub fn forbidden(&mut self, path: &Path<'_>, detail: &str) {
        self.push("FieldValueForbidden", path, "Forbidden", detail);
    }

    /// Reports a reference to something that does not exist.
    pub fn not_found(&mut self, path: &Path<'_>, value: &str) {
        self.push("FieldValueNotFound", path, &format!("Not found: {value:?}"), "");
    }

    /// Reports the use of a volume that has errors of its own. Kubernetes treats such a volume as absent.
    pub(crate) fn invalid_volume(&mut self, path: &Path<'_>, name: &str) {
        let title = format!("Not found: {name:?}");
        self.under_rule(TolerableRule::InvalidVolume, |errors| {
            errors.push("FieldValueNotFound", path, &title, "the volume is invalid");
        });
    }

    /// Reports an operation that this object does not support.
    pub(crate) fn forbidden_operation(&mut self, detail: &str) {
        self.forbidden(&Path::root(OPERATION), detail);
    }

    /// Reports a value that is longer than `max` bytes.
    pub fn too_long(&mut self, path: &Path<'_>, max: usize) {
        let detail = format!(
            "may not be more than {max} byte{}",
            if max == 1 { "" } else { "s" }
        );
        self.push("FieldValueTooLong", path, "Too long", &detail);
    }

    /// Reports a list with more than `max` items.
    pub fn too_many(&mut self, path: &Path<'_>, count: usize, max: usize) {
        let detail = format!("must have at most {max} item{}", if max == 1 { "" } else { "s" });
        self.push("FieldValueTooMany", path, &format!("Too many: {count}"), &detail);
    }

    /// Requires one of a few strings, and reports the empty string as missing.
    pub fn one_of(&mut self, path: &Path<'_>, value: &str, supported: &[&str]) {
        if value.is_empty() {
            self.required(path, "");
        }
        self.empty_or_one_of(path, value, supported);
    }

    /// Requires one of a few strings, or the empty string.
    pub fn empty_or_one_of(&mut self, path: &Path<'_>, value: &str, supported: &[&str]) {
        if !value.is_empty() && !supported.contains(&value) {
            self.not_supported(path, value, supported);
        }
    }

    /// Requires one of a few strings if the field is present. In canonical form an empty string is present
    /// only where Kubernetes tells it from an absent field, so it is refused like any other.
    pub fn enumerated(&mut self, path: &Path<'_>, value: Option<&Value>, supported: &[&str]) {
        if let Some(value) = value
            .and_then(Value::as_str)
            .filter(|value| !supported.contains(value))
        {
            self.not_supported(path, value, supported);
        }
    }

    /// Requires a number of at least zero, if there is one.
    pub fn not_negative(&mut self, path: &Path<'_>, value: Option<i64>) {
        if let Some(value) = value.filter(|v| *v < 0) {
            self.invalid(path, value, "must be greater than or equal to 0");
        }
    }

    /// Requires a number in `[low, high]`, if there is one.
    pub fn within(&mut self, path: &Path<'_>, value: Option<i64>, low: i64, high: i64) {
        if let Some(value) = value.filter(|v| !(low..=high).contains(v)) {
            self.invalid(
                path,
                value,
                &format!("must be between {low} and {high}, inclusive"),
            );
        }
    }

    /// Requires `new` to mean the same as `old`.
    pub fn immutable(&mut self, path: &Path<'_>, new: Option<&Value>, old: Option<&Value>) {
        if new.is_some() != old.is_some() || !crate::value::same(new, old) {
            self.invalid(path, new.cloned().unwrap_or_default(), "field is immutable");
        }
    }

    /// Requires the field at a dotted path to mean the same in the objects `new` and `old`.
    pub(crate) fn immutable_field(&mut self, field: &str, new: &Value, old: &Value) {
        self.immutable(&Path::root(field), get(new, field), get(old, field));
    }
}

/// A value as it appears in a message.
fn shown(value: &Value) -> String {
    match value {
        Value::String(text) => format!("{text:?}"),
        other => other.to_string(),
    }
}

//! `x-kubernetes-validations`: CEL rules over custom objects.

use std::sync::OnceLock;

use serde_json::Value;
use skiff_cel::{Bindings, Budget, CompileError, Environment, EvalError, Output, Program, RuleScope, Scalar};
use skiff_schema::structural::{Kind, ListType};

use super::Validator;
use crate::{
    validate::{Errors, Path},
    value::{flag, get, text},
};

/// The longest result of a `messageExpression` that is used.
const MAX_MESSAGE: usize = 5 << 10;
const REASONS: [&str; 4] = [
    "FieldValueDuplicate",
    "FieldValueForbidden",
    "FieldValueInvalid",
    "FieldValueRequired",
];

/// One rule. Its expressions are compiled when a value first reaches it.
pub(super) struct Rule {
    written: Value,
    condition: OnceLock<Result<Program, CompileError>>,
    message: OnceLock<Option<Program>>,
}

fn compile(source: &str) -> Result<Program, CompileError> {
    Program::compile(source, &Environment::new(&["self", "oldSelf"]))
}

/// A value that rules look at.
#[derive(Clone, Copy)]
struct Subject<'a> {
    value: &'a Value,
    old: Option<&'a Value>,
    /// Whether the update leaves this value, or one that contains it, unchanged.
    is_unchanged: bool,
}

impl<'a> Subject<'a> {
    fn new(schema: &Validator, value: &'a Value, old: Option<&'a Value>, parent: Option<Self>) -> Self {
        let old = old.filter(|old| !old.is_null());
        Self {
            value,
            old,
            is_unchanged: parent.is_some_and(|parent| parent.is_unchanged) || schema.is_unchanged(value, old),
        }
    }
}

impl Validator {
    /// Evaluates the rules for an object, unless `errors` shows that it does not have the shape that they
    /// assume.
    pub(crate) fn validate_rules(&self, errors: &mut Errors, object: &Value, old: Option<&Value>) {
        const BLOCKING: [&str; 5] = [
            "FieldValueNotSupported",
            "FieldValueRequired",
            "FieldValueTooLong",
            "FieldValueTooMany",
            "FieldValueTypeInvalid",
        ];
        let root = Path::root("");
        if self.has_rules && errors.reasons().any(|reason| BLOCKING.contains(&reason)) {
            let why = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
            errors.invalid(&root, Value::Null, why);
            return;
        }
        // The reason for stopping early is in `errors`.
        let _ = self.run_rules(
            errors,
            &root,
            Subject::new(self, object, old, None),
            &mut Budget::new(Budget::REQUEST),
        );
    }

    /// The schema's `type`, which a rule's error shows in place of the value.
    fn declared_type(&self) -> &'static str {
        match self.kind {
            Kind::Any => "",
            Kind::Object => "object",
            Kind::Array => "array",
            Kind::String => "string",
            Kind::Integer => "integer",
            Kind::Number => "number",
            Kind::Boolean => "boolean",
        }
    }

    /// Returns `None` once evaluation has become too expensive to go on.
    fn run_rules(
        &self,
        errors: &mut Errors,
        path: &Path<'_>,
        subject: Subject<'_>,
        budget: &mut Budget,
    ) -> Option<()> {
        if !self.has_rules || subject.value.is_null() {
            return Some(());
        }
        for rule in &self.rules {
            rule.run(self, errors, path, subject, budget)?;
        }
        match (subject.value, &self.items) {
            (Value::Object(members), _) => {
                for (name, member) in members {
                    let Some(validator) = self.member(name).filter(|validator| validator.has_rules) else {
                        continue;
                    };
                    let path = self.member_path(path, name);
                    let old = subject.old.and_then(|old| old.get(name));
                    validator.run_rules(
                        errors,
                        &path,
                        Subject::new(validator, member, old, Some(subject)),
                        budget,
                    )?;
                }
            }
            (Value::Array(items), Some(validator)) if validator.has_rules => {
                for (index, (item, old)) in items.iter().zip(self.correlate(items, subject.old)).enumerate() {
                    validator.run_rules(
                        errors,
                        &path.index(index),
                        Subject::new(validator, item, old, Some(subject)),
                        budget,
                    )?;
                }
            }
            _ => {}
        }
        Some(())
    }
}

impl Rule {
    pub(super) fn new(written: &Value) -> Self {
        Self {
            written: written.clone(),
            condition: OnceLock::new(),
            message: OnceLock::new(),
        }
    }

    fn run(
        &self,
        schema: &Validator,
        errors: &mut Errors,
        path: &Path<'_>,
        subject: Subject<'_>,
        budget: &mut Budget,
    ) -> Option<()> {
        let shown = schema.declared_type();
        let condition = match self
            .condition
            .get_or_init(|| compile(text(&self.written, "rule")))
        {
            Ok(condition) => condition,
            Err(error) => {
                errors.invalid(path, shown, &format!("rule compile error: {error}"));
                return Some(());
            }
        };
        let mut bindings = Bindings::new();
        bindings.typed("self", subject.value, schema);
        let is_transition = condition.references("oldSelf");
        match subject.old {
            old if flag(&self.written, "optionalOldSelf") => bindings.optional("oldSelf", old, schema),
            Some(old) => bindings.typed("oldSelf", old, schema),
            None if is_transition => return Some(()),
            None => {}
        }
        match condition.evaluate(&bindings, budget) {
            Ok(Value::Bool(true)) => {}
            // Ratcheting forgives a false result, but not a failed evaluation.
            Ok(_) if subject.is_unchanged && !is_transition => {}
            Ok(_) => self.report(errors, path, shown, &self.message(&bindings, budget)),
            Err(EvalError::Failed(why)) => {
                errors.invalid(path, shown, &format!("{why} evaluating rule: {}", self.name()))
            }
            Err(error @ EvalError::CostLimit) => {
                let why = format!(
                    "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {}",
                    self.name()
                );
                errors.invalid(path, shown, &why);
                return None;
            }
            Err(error @ EvalError::BudgetSpent) => {
                errors.invalid(path, shown, &error.to_string());
                return None;
            }
        }
        Some(())
    }

    /// The rule in a message about its evaluation.
    fn name(&self) -> &str {
        match text(&self.written, "message").trim() {
            "" => text(&self.written, "rule").trim(),
            message => message,
        }
    }

    /// The result of `messageExpression` if that is one line of text, or else `message`, or else the rule.
    fn message(&self, bindings: &Bindings<'_>, budget: &mut Budget) -> String {
        let program = self
            .message
            .get_or_init(|| compile(self.written["messageExpression"].as_str()?).ok());
        let computed = program
            .as_ref()
            .and_then(|program| program.evaluate(bindings, budget).ok())
            .unwrap_or_default();
        match computed.as_str().unwrap_or_default().trim() {
            computed if (1..=MAX_MESSAGE).contains(&computed.len()) && !computed.contains('\n') => {
                computed.to_owned()
            }
            _ if text(&self.written, "message").is_empty() => format!("failed rule: {}", self.name()),
            _ => self.name().to_owned(),
        }
    }

    fn report(&self, errors: &mut Errors, path: &Path<'_>, shown: &str, message: &str) {
        let field = format!(
            "{path}{}",
            text(&self.written, "fieldPath")
                .replace("['", "[")
                .replace("']", "]")
        );
        let path = Path::root(field.trim_start_matches('.'));
        match text(&self.written, "reason") {
            "FieldValueForbidden" => errors.forbidden(&path, message),
            "FieldValueRequired" => errors.required(&path, message),
            "FieldValueDuplicate" => errors.duplicate(&path, shown),
            _ => errors.invalid(&path, shown, message),
        }
    }
}

/// Whether a value can be matched with the stored one, so that its rules may use `oldSelf`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Correlation {
    Possible,
    /// The value is inside an item of a list that is not a list map.
    Impossible,
}

/// Validates a rule of a CustomResourceDefinition.
pub(crate) fn check(
    errors: &mut Errors,
    path: &Path<'_>,
    rule: &Value,
    scope: RuleScope<'_>,
    correlation: Correlation,
) {
    let checked = |source: &str| Ok::<_, CompileError>((compile(source)?, scope.check(source)?));
    let at = path.field("rule");
    let source = text(rule, "rule");
    match checked(source) {
        _ if source.trim().is_empty() => errors.required(&at, "rule is not specified"),
        Err(error) => errors.invalid(&at, source, &format!("compilation failed: {error}")),
        Ok((_, output)) if !matches!(output, Output::Bool | Output::Dynamic) => {
            errors.invalid(&at, source, "cel expression must evaluate to a bool")
        }
        Ok((program, _)) if program.references("oldSelf") && correlation == Correlation::Impossible => {
            errors.invalid(
                &at,
                source,
                "oldSelf cannot be used on the uncorrelatable portion of the schema",
            );
        }
        Ok((program, _)) if !program.references("oldSelf") && rule["optionalOldSelf"].is_boolean() => {
            errors.invalid(
                &path.field("optionalOldSelf"),
                flag(rule, "optionalOldSelf"),
                "may not be set if oldSelf is not used in rule",
            );
        }
        Ok(_) => {}
    }
    if let Some(source) = rule["messageExpression"]
        .as_str()
        .filter(|source| !source.is_empty())
    {
        let at = path.field("messageExpression");
        match checked(source).map(|(_, output)| output) {
            _ if source.trim().is_empty() => {
                errors.required(&at, "messageExpression must be non-empty if specified")
            }
            Ok(Output::String | Output::Dynamic) => {}
            Ok(_) => errors.invalid(&at, source, "messageExpression must evaluate to a string"),
            Err(error) => errors.invalid(
                &at,
                source,
                &format!("messageExpression compilation failed: {error}"),
            ),
        }
    }
    let at = path.field("message");
    let message = text(rule, "message");
    match message.trim() {
        "" if !message.is_empty() => errors.invalid(&at, message, "must be non-empty if specified"),
        "" if source.trim().contains('\n') && text(rule, "messageExpression").is_empty() => {
            errors.required(&at, "message must be specified if rule contains line breaks")
        }
        trimmed if trimmed.contains('\n') => errors.invalid(&at, message, "must not contain line breaks"),
        _ => {}
    }
    errors.enumerated(&path.field("reason"), get(rule, "reason"), &REASONS);
    if schema_at(scope.schema, text(rule, "fieldPath")).is_none() {
        errors.invalid(
            &path.field("fieldPath"),
            text(rule, "fieldPath"),
            "must be a valid path",
        );
    }
}

/// Refuses a rule whose estimated cost for one object is too high. `count` is the most values that the rule
/// applies to, if the schema limits them.
pub(crate) fn check_cost(
    errors: &mut Errors,
    path: &Path<'_>,
    rule: &Value,
    scope: RuleScope<'_>,
    count: Option<u64>,
) {
    const MAX_ESTIMATE: u64 = 10_000_000;
    let count = count.unwrap_or_else(|| scope.most_in_request());
    let source = text(rule, "rule");
    if scope.estimate(source).saturating_mul(count) > MAX_ESTIMATE {
        // The message has the rule, so that an update can keep only that very rule.
        let why = format!(
            "estimated rule cost exceeds budget: simplify the rule, or add maxItems, maxProperties and \
                   maxLength to the arrays, maps and strings that it reads or lies in: {source}"
        );
        errors.forbidden(&path.field("rule"), &why);
    }
}

/// Follows a path of `.name` and `['name']` steps. Returns `None` if it is malformed or names an undeclared
/// field.
pub(crate) fn schema_at<'a>(mut schema: &'a Value, mut path: &str) -> Option<&'a Value> {
    while !path.is_empty() {
        let (name, rest) = first_step(path)?;
        schema = match get(schema, "properties") {
            Some(properties) => properties.get(name)?,
            None => get(schema, "additionalProperties")?,
        };
        path = rest;
    }
    Some(schema)
}

/// Splits a path into its first name and the other steps.
fn first_step(path: &str) -> Option<(String, &str)> {
    if let Some(path) = path.strip_prefix('.') {
        let (name, rest) = path.split_at(path.find(['.', '[', ']', '\n', '\r']).unwrap_or(path.len()));
        return (!name.is_empty()).then(|| (name.to_owned(), rest));
    }
    let mut name = String::new();
    let mut rest = path.strip_prefix("['")?.chars();
    loop {
        match rest.next()? {
            '\'' => return Some((name, rest.as_str().strip_prefix(']')?)),
            '\n' | '\r' => return None,
            '\\' => {
                let escape = r"abfnrtv'\".find(rest.next()?)?;
                name.push(char::from(b"\x07\x08\x0c\n\r\t\x0b'\\"[escape]));
            }
            other => name.push(other),
        }
    }
}

impl skiff_cel::Schema for Validator {
    fn scalar(&self) -> Scalar {
        self.scalar
    }

    fn list_type(&self) -> skiff_cel::ListType<'_> {
        match &self.list_type {
            ListType::Atomic => skiff_cel::ListType::Atomic,
            ListType::Set => skiff_cel::ListType::Set,
            ListType::Map(keys) => skiff_cel::ListType::Map(keys),
        }
    }

    fn items(&self) -> Option<&dyn skiff_cel::Schema> {
        Some(self.items.as_deref()?)
    }

    fn property(&self, name: &str) -> Option<&dyn skiff_cel::Schema> {
        Some(self.properties.get(name)?)
    }

    fn values(&self) -> Option<&dyn skiff_cel::Schema> {
        Some(self.additional.as_deref()?)
    }
}

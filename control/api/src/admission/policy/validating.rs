//! ValidatingAdmissionPolicy: denies, warns about or audits the requests that fail its validations.

use serde_json::{Value, json};
use skiff_cel::Budget;
use skiff_resources::{
    expression::{Scope, Usage},
    value::{list, text},
};

use super::{Binding, Invocation, Policy, PolicyCache, Rules, Snapshot, forbidden};
use crate::{
    admission::{
        Attributes,
        expression::{Evaluator, Expression, Input},
        review,
    },
    request::AuditAnnotations,
    status::{Status, clip},
};

/// The audit annotation that lists the failures of bindings with the action `Audit`.
const FAILURES: &str = "validation.policy.admission.k8s.io/validation_failure";
/// The longest result of a `messageExpression`, in bytes.
const MAX_MESSAGE: usize = 5 * 1024;
/// The most failures in [`FAILURES`].
const MAX_AUDITED: usize = 50;

struct Validation {
    expression: Expression,
    message_expression: Option<Expression>,
    message: String,
    reason: String,
}

struct Validations {
    validations: Vec<Validation>,
    /// Keys and values.
    annotations: Vec<(String, Expression)>,
}

impl Rules for Validations {
    fn new(spec: &Value, scope: &Scope<'_>) -> Self {
        let validation = |validation: &Value| Validation {
            expression: Expression::new(text(validation, "expression"), scope, Usage::Rule),
            message_expression: Some(text(validation, "messageExpression"))
                .filter(|source| !source.is_empty())
                .map(|source| Expression::new(source, scope, Usage::Message)),
            message: text(validation, "message").trim().to_owned(),
            reason: text(validation, "reason").to_owned(),
        };
        let annotation = |annotation: &Value| {
            let value = Expression::new(text(annotation, "valueExpression"), scope, Usage::Rule);
            (text(annotation, "key").to_owned(), value)
        };
        Self {
            validations: list(spec, "validations").iter().map(validation).collect(),
            annotations: list(spec, "auditAnnotations").iter().map(annotation).collect(),
        }
    }
}

impl Validation {
    /// The message of a failure. A `messageExpression` that fails or yields no single line falls back to
    /// `message`.
    fn message(&self, evaluator: &mut Evaluator<'_>) -> String {
        let computed = self
            .message_expression
            .as_ref()
            .and_then(|message| evaluator.evaluate(message).ok());
        match computed.as_ref().and_then(Value::as_str).map(str::trim) {
            Some(message) if (1..=MAX_MESSAGE).contains(&message.len()) && !message.contains('\n') => {
                message.to_owned()
            }
            _ if self.message.is_empty() => format!("failed expression: {}", self.expression.source.trim()),
            _ => self.message.clone(),
        }
    }
}

/// The outcome of all policies for one request.
#[derive(Default)]
struct ValidationOutcome {
    /// The message and reason of the first denial.
    denial: Option<(String, String)>,
    audited: Vec<Value>,
}

impl ValidationOutcome {
    fn deny(&mut self, policy: &str, binding: &Binding, message: &str, reason: &str) {
        let binding = &binding.name;
        self.denial.get_or_insert_with(|| {
            let message = format!(
                "ValidatingAdmissionPolicy '{policy}' with binding '{binding}' denied request: {message}"
            );
            (message, reason.to_owned())
        });
    }
}

/// The configured validating policies.
pub(in crate::admission) struct ValidatingPolicies(PolicyCache<Validations>);

impl ValidatingPolicies {
    pub(in crate::admission) fn new() -> Self {
        Self(PolicyCache::new(
            "validatingadmissionpolicies",
            "validatingadmissionpolicybindings",
        ))
    }

    /// Evaluates every matching policy, so that all warn and audit, and returns the first denial.
    pub(in crate::admission) async fn validate(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        match self.0.snapshot(attributes.storage)? {
            Some(snapshot) => Box::pin(validate(&snapshot, attributes, object)).await,
            None => Ok(()),
        }
    }
}

async fn validate(
    snapshot: &Snapshot<Validations>,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<(), Status> {
    let mut outcome = ValidationOutcome::default();
    // Building a request copies the objects, so policies that match the same version share one.
    let mut request = Value::Null;
    for (policy, binding) in snapshot.pairs() {
        match policy.invocation(binding, attributes, object).await {
            Ok(Some(invocation)) => {
                let Invocation {
                    resource, namespace, ..
                } = &invocation;
                if request["resource"]["version"] != *resource.version
                    || request["resource"]["group"] != *resource.group
                {
                    request = review::request(attributes, resource, object).await?;
                }
                for params in &invocation.params {
                    let input = Input {
                        attributes,
                        request: &request,
                        namespace,
                        params,
                    };
                    evaluate(policy, binding, &invocation, input, &mut outcome);
                }
            }
            Err(error) if !policy.fails_open => outcome.deny(&policy.name, binding, &error.to_string(), ""),
            Ok(None) | Err(_) => {}
        }
    }
    if !outcome.audited.is_empty() {
        attributes
            .ctx
            .annotations
            .add(FAILURES, &Value::from(outcome.audited).to_string());
    }
    let Some((message, reason)) = outcome.denial else {
        return Ok(());
    };
    let mut status = forbidden(attributes, object, message);
    (status.code, status.reason) = match &*reason {
        "Forbidden" => (403, "Forbidden"),
        "RequestEntityTooLarge" => (413, "RequestEntityTooLarge"),
        _ => (422, "Invalid"),
    };
    Err(status)
}

/// Evaluates a policy with one parameter object, and takes the binding's actions.
fn evaluate(
    policy: &Policy<Validations>,
    binding: &Binding,
    invocation: &Invocation<'_>,
    input: Input<'_>,
    outcome: &mut ValidationOutcome,
) {
    let ctx = input.attributes.ctx;
    let name = &policy.name;
    let actions = list(&binding.spec, "validationActions");
    let mut fail = |index: usize, message: String, reason: &str| {
        for action in actions.iter().filter_map(Value::as_str) {
            match action {
                "Deny" => outcome.deny(name, binding, &message, reason),
                "Warn" => {
                    let binding = &binding.name;
                    let warning = format!(
                        "Validation failed for ValidatingAdmissionPolicy '{name}' with binding '{binding}': {message}"
                    );
                    ctx.warnings.extend([warning.as_str()]);
                }
                _ if outcome.audited.len() < MAX_AUDITED => {
                    outcome.audited.push(json!({"message": message, "policy": name,
                    "binding": binding.name, "expressionIndex": index, "validationActions": actions}))
                }
                _ => {}
            }
        }
    };
    match policy.conditions.are_met(input) {
        Ok(true) => {}
        Err(error) if !policy.fails_open => {
            fail(0, error.to_string(), "");
            return;
        }
        Ok(false) | Err(_) => return,
    }
    let mut budget = Budget::new(Budget::REQUEST);
    let mut evaluator = Evaluator::new(input, invocation.variables, &mut budget);
    for (index, validation) in policy.rules.validations.iter().enumerate() {
        match evaluator.holds(&validation.expression) {
            Ok(false) => fail(index, validation.message(&mut evaluator), &validation.reason),
            Err(error) if !policy.fails_open => fail(index, error.to_string(), ""),
            Ok(true) | Err(_) => {}
        }
    }
    for (key, expression) in &policy.rules.annotations {
        let message = match evaluator.evaluate(expression) {
            Ok(Value::Null) => continue,
            Ok(Value::String(value)) => {
                ctx.annotations.add(
                    &format!("{name}/{key}"),
                    &clip(value.trim(), AuditAnnotations::MAX_VALUE_BYTES),
                );
                continue;
            }
            Ok(_) => format!(
                "valueExpression '{}' must evaluate to a string or null",
                expression.source
            ),
            Err(error) => error.to_string(),
        };
        if !policy.fails_open {
            outcome.deny(name, binding, &message, "");
        }
    }
}

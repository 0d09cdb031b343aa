//! Evaluates the CEL expressions of webhooks and policies against a request.

use serde_json::Value;
use skiff_auth::User;
use skiff_cel::{Authorizer, Bindings, Budget, Check, CompileError, EvalError, Program, Variable};
use skiff_resources::{
    expression::{Scope, Usage},
    value::{list, text},
};

use super::Attributes;

/// Why an expression has no usable result.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExpressionError {
    #[error("compilation error: {0}")]
    Compile(CompileError),
    #[error(transparent)]
    Budget(EvalError),
    #[error("expression '{0}' resulted in error: {1}")]
    Evaluate(String, EvalError),
    #[error("expression '{0}' must evaluate to bool")]
    NotBool(String),
}

/// An expression of a stored webhook or policy.
pub(super) struct Expression {
    pub(super) source: String,
    /// An error only if another release has stored the expression.
    program: Result<Program, CompileError>,
}

impl Expression {
    pub(super) fn new(source: &str, scope: &Scope<'_>, usage: Usage) -> Self {
        Self {
            source: source.to_owned(),
            program: scope.compile(source, usage),
        }
    }
}

/// The values of the variables that describe a request.
#[derive(Clone, Copy)]
pub(super) struct Input<'a> {
    pub(super) attributes: &'a Attributes<'a>,
    /// The `AdmissionRequest`, with its `object` and `oldObject`.
    pub(super) request: &'a Value,
    /// Null for a cluster-scoped resource, and for webhooks.
    pub(super) namespace: &'a Value,
    pub(super) params: &'a Value,
}

impl Authorizer for Attributes<'_> {
    fn check(&self, check: &Check<'_>) -> skiff_cel::Decision {
        let account = check.service_account.map(|(namespace, name)| {
            let groups = [
                "system:serviceaccounts",
                &format!("system:serviceaccounts:{namespace}"),
            ];
            User::authenticated(format!("system:serviceaccount:{namespace}:{name}"), &groups)
        });
        let what = skiff_auth::Attributes {
            verb: check.verb,
            path: check.path,
            group: check.group,
            resource: check.resource,
            subresource: check.subresource,
            namespace: check.namespace,
            name: check.name,
            label_selector: check.label_selector,
            ..Default::default()
        };
        let user = account.as_ref().unwrap_or(&self.ctx.user);
        let (allowed, reason) = match self.storage.authorize(user, &what) {
            skiff_auth::Decision::Allow(reason) => (true, reason),
            skiff_auth::Decision::NoOpinion(reason) => (false, reason),
        };
        skiff_cel::Decision { allowed, reason }
    }
}

/// Evaluates expressions over one input, with one budget.
pub(super) struct Evaluator<'a> {
    variables: &'a [Variable],
    bindings: Bindings<'a>,
    budget: &'a mut Budget,
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(input: Input<'a>, variables: &'a [Variable], budget: &'a mut Budget) -> Self {
        let mut bindings = Bindings::new();
        bindings.json("request", input.request);
        bindings.json("object", &input.request["object"]);
        bindings.json("oldObject", &input.request["oldObject"]);
        bindings.json("namespaceObject", input.namespace);
        bindings.json("params", input.params);
        let resource = Check {
            group: text(input.request, "requestResource.group"),
            resource: text(input.request, "requestResource.resource"),
            subresource: text(input.request, "requestSubResource"),
            namespace: text(input.request, "namespace"),
            name: text(input.request, "name"),
            ..Check::default()
        };
        bindings.authorizer(input.attributes, &resource);
        Self {
            variables,
            bindings,
            budget,
        }
    }

    pub(super) fn evaluate(&mut self, expression: &Expression) -> Result<Value, ExpressionError> {
        let program = expression.program.as_ref();
        let program = program.map_err(|error| ExpressionError::Compile(error.clone()))?;
        self.bindings.define(self.variables, program, self.budget);
        program
            .evaluate(&self.bindings, self.budget)
            .map_err(|error| match error {
                EvalError::BudgetSpent => ExpressionError::Budget(error),
                _ => ExpressionError::Evaluate(expression.source.clone(), error),
            })
    }

    /// Evaluates an expression that must be a `bool`.
    pub(super) fn holds(&mut self, expression: &Expression) -> Result<bool, ExpressionError> {
        let result = self.evaluate(expression)?.as_bool();
        result.ok_or_else(|| ExpressionError::NotBool(expression.source.clone()))
    }
}

/// The `matchConditions` of a webhook or policy.
pub(super) struct Conditions(Vec<Expression>);

impl Conditions {
    pub(super) fn new(owner: &Value, scope: &Scope<'_>) -> Self {
        let compile = |condition| Expression::new(text(condition, "expression"), scope, Usage::Condition);
        Self(list(owner, "matchConditions").iter().map(compile).collect())
    }

    /// Whether all conditions hold. One that is false outweighs any that fail, whose first error is returned
    /// otherwise.
    pub(super) fn are_met(&self, input: Input<'_>) -> Result<bool, ExpressionError> {
        if self.0.is_empty() {
            return Ok(true);
        }
        let mut budget = Budget::new(Budget::MATCH_CONDITIONS);
        let mut evaluator = Evaluator::new(input, &[], &mut budget);
        let mut result = Ok(true);
        for condition in &self.0 {
            match evaluator.holds(condition) {
                Ok(false) => return Ok(false),
                other => result = result.and(other),
            }
        }
        result
    }
}

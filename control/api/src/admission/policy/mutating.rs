//! MutatingAdmissionPolicy: changes the object with apply configurations and JSON patches.

use std::collections::HashMap;

use serde_json::Value;
use skiff_cel::Budget;
use skiff_resources::{
    expression::{Scope, Usage},
    value::{get, list, text},
};
use skiff_schema::PatchError;

use super::{Binding, Invocation, InvocationError, Policy, PolicyCache, Rules, Snapshot, forbidden};
use crate::{
    admission::{
        Attributes,
        expression::{Evaluator, Expression, ExpressionError, Input},
        review::{self, MutationError},
    },
    status::Status,
};

/// Why a mutating policy failed. Its failure policy decides about the request.
#[derive(Debug, thiserror::Error)]
enum PolicyError {
    #[error(transparent)]
    Invocation(#[from] InvocationError),
    #[error(transparent)]
    Review(#[from] Status),
    #[error(transparent)]
    Expression(#[from] ExpressionError),
    #[error("JSON Patch: {0}")]
    JsonPatch(PatchError),
    #[error("the object has no schema, which an ApplyConfiguration needs")]
    NoSchema,
    #[error("error applying patch: invalid ApplyConfiguration: {0}")]
    ApplyConfiguration(PatchError),
    #[error(transparent)]
    Mutation(MutationError),
}

enum Mutation {
    ApplyConfiguration(Expression),
    JsonPatch(Expression),
}

struct Mutations {
    mutations: Vec<Mutation>,
    /// `reinvocationPolicy: IfNeeded`.
    reinvoke: bool,
}

impl Rules for Mutations {
    fn new(spec: &Value, scope: &Scope<'_>) -> Self {
        let compile = |patch: &Value| Expression::new(text(patch, "expression"), scope, Usage::Rule);
        let mutation = |mutation: &Value| match get(mutation, "jsonPatch") {
            Some(patch) => Mutation::JsonPatch(compile(patch)),
            None => Mutation::ApplyConfiguration(compile(&mutation["applyConfiguration"])),
        };
        Self {
            mutations: list(spec, "mutations").iter().map(mutation).collect(),
            reinvoke: spec["reinvocationPolicy"] == "IfNeeded",
        }
    }
}

/// The state of the mutating policies between the two passes of one request.
#[derive(Default)]
pub(in crate::admission) struct Reinvocations {
    snapshot: Option<Snapshot<Mutations>>,
    /// For each binding whose policy has run and asks for reinvocation, the object as it has left it.
    left: HashMap<String, Value>,
}

/// The configured mutating policies.
pub(in crate::admission) struct MutatingPolicies(PolicyCache<Mutations>);

impl MutatingPolicies {
    pub(in crate::admission) fn new() -> Self {
        Self(PolicyCache::new(
            "mutatingadmissionpolicies",
            "mutatingadmissionpolicybindings",
        ))
    }

    /// Runs the first pass. Returns whether it has changed the object.
    pub(in crate::admission) async fn mutate(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
        reinvocations: &mut Reinvocations,
    ) -> Result<bool, Status> {
        let Some(snapshot) = self.0.snapshot(attributes.storage)? else {
            return Ok(false);
        };
        let mut changed = false;
        for (policy, binding) in snapshot.pairs() {
            if let Some(has_changed) = Box::pin(admit(policy, binding, attributes, object)).await? {
                changed |= has_changed;
                if policy.rules.reinvoke {
                    reinvocations.left.insert(binding.name.clone(), object.clone());
                }
            }
        }
        reinvocations.snapshot = Some(snapshot);
        Ok(changed)
    }
}

impl Reinvocations {
    /// Runs once more the policies that ask for it, if the object has changed since they ran.
    pub(in crate::admission) async fn run(
        self,
        attributes: &Attributes<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        let Some(snapshot) = &self.snapshot else {
            return Ok(());
        };
        for (policy, binding) in snapshot.pairs() {
            if self.left.get(&binding.name).is_some_and(|left| left != object) {
                Box::pin(admit(policy, binding, attributes, object)).await?;
            }
        }
        Ok(())
    }
}

/// Applies a policy. Returns whether the object has changed, or `None` if the policy does not apply.
async fn admit(
    policy: &Policy<Mutations>,
    binding: &Binding,
    attributes: &Attributes<'_>,
    object: &mut Value,
) -> Result<Option<bool>, Status> {
    let outcome = match policy.invocation(binding, attributes, object).await {
        Ok(Some(invocation)) => mutate(policy, &invocation, attributes, object).await,
        Ok(None) => Ok(None),
        Err(error) => Err(error.into()),
    };
    match outcome {
        Ok(changed) => Ok(changed),
        Err(_) if policy.fails_open => Ok(None),
        Err(why) => {
            let message = format!(
                "policy '{}' with binding '{}' denied request: {why}",
                policy.name, binding.name
            );
            Err(Status {
                message: message.clone(),
                ..forbidden(attributes, object, message)
            })
        }
    }
}

/// Applies the mutations in turn, for each parameter object. A policy that fails open skips only the one that
/// fails.
async fn mutate(
    policy: &Policy<Mutations>,
    invocation: &Invocation<'_>,
    attributes: &Attributes<'_>,
    object: &mut Value,
) -> Result<Option<bool>, PolicyError> {
    let resource = &invocation.resource;
    let namespace = &invocation.namespace;
    let mut request = review::mutating_request(attributes, resource, object).await?;
    let mut changed = None;
    for params in &invocation.params {
        match policy.conditions.are_met(Input {
            attributes,
            request: &request,
            namespace,
            params,
        }) {
            Ok(true) => changed = changed.or(Some(false)),
            Err(error) if !policy.fails_open => return Err(error.into()),
            Ok(false) | Err(_) => continue,
        }
        let mut budget = Budget::new(Budget::REQUEST);
        for mutation in &policy.rules.mutations {
            let input = Input {
                attributes,
                request: &request,
                namespace,
                params,
            };
            let mutated = match patched(mutation, invocation, input, &mut budget) {
                Ok(patched) => review::accept_mutation(attributes, resource, object, patched)
                    .await
                    .map_err(PolicyError::Mutation),
                Err(error) => Err(error),
            };
            match mutated {
                Ok(mutated) if mutated != *object => {
                    *object = mutated;
                    changed = Some(true);
                    request = review::mutating_request(attributes, resource, object).await?;
                }
                Err(error) if !policy.fails_open => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
    }
    Ok(changed)
}

/// The request's object with one mutation.
fn patched(
    mutation: &Mutation,
    invocation: &Invocation<'_>,
    input: Input<'_>,
    budget: &mut Budget,
) -> Result<Value, PolicyError> {
    let object = &input.request["object"];
    let mut evaluator = Evaluator::new(input, invocation.variables, budget);
    match mutation {
        Mutation::JsonPatch(expression) => {
            match skiff_schema::json_patch(object, &evaluator.evaluate(expression)?) {
                Ok(patched) => Ok(patched),
                // A `test` that fails makes the patch conditional.
                Err(PatchError::TestFailed { .. }) => Ok(object.clone()),
                Err(error) => Err(PolicyError::JsonPatch(error)),
            }
        }
        Mutation::ApplyConfiguration(expression) => {
            let layout = review::layout(input.attributes, &invocation.resource, object);
            let layout = layout.ok_or(PolicyError::NoSchema)?;
            skiff_schema::merge_configuration(object, &evaluator.evaluate(expression)?, layout)
                .map_err(PolicyError::ApplyConfiguration)
        }
    }
}

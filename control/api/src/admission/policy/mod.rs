//! Admission policies. This file finds the invocations of a request: each policy that matches it, with each
//! of its bindings that matches, and each parameter object. `validating` and `mutating` evaluate them.

mod mutating;
mod params;
mod validating;

use std::{borrow::Cow, sync::Arc};

use serde_json::Value;
use skiff_cel::{CompileError, Variable};
use skiff_resources::{
    Resource,
    expression::{Scope, Usage},
    value::{get, list, text},
};

pub(super) use mutating::{MutatingPolicies, Reinvocations};
pub(super) use params::check_access;
pub(super) use validating::ValidatingPolicies;

use super::{
    attributes::{Attributes, name_or_prefix},
    expression::Conditions,
    matching::Matcher,
};
use crate::{
    status::Status,
    storage::{DerivedCache, Storage, meta},
};

const GROUP: &str = "admissionregistration.k8s.io";

/// Why a policy cannot be invoked for a request.
#[derive(Debug, thiserror::Error)]
enum InvocationError {
    #[error("failed to configure policy: {0}")]
    Policy(ConfigError),
    #[error("failed to configure binding: {0}")]
    Binding(ConfigError),
}

/// The fault in a policy or binding.
#[derive(Debug, thiserror::Error)]
enum ConfigError {
    #[error(transparent)]
    Status(#[from] Status),
    #[error("compilation error: {0}")]
    Variable(CompileError),
    #[error("failed to find resource referenced by paramKind: '{0}, Kind={1}'")]
    UnknownParamKind(String, String),
    #[error("paramRef.namespace must not be provided for a cluster-scoped `paramKind`")]
    UnexpectedNamespace,
    #[error("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")]
    NoNamespace,
}

/// The part of a policy's `spec` that differs between the two kinds.
trait Rules {
    fn new(spec: &Value, scope: &Scope<'_>) -> Self;
}

/// A compiled policy.
struct Policy<R> {
    name: String,
    matcher: Matcher,
    /// `failurePolicy: Ignore`.
    fails_open: bool,
    param_kind: Option<Value>,
    conditions: Conditions,
    /// An error only if another release has stored the policy.
    variables: Result<Vec<Variable>, CompileError>,
    rules: R,
}

impl<R: Rules> Policy<R> {
    fn all(policies: &[Arc<Value>]) -> Vec<Self> {
        policies.iter().map(|policy| Self::new(policy)).collect()
    }

    fn new(policy: &Value) -> Self {
        let spec = &policy["spec"];
        let scope = Scope::for_policy(spec);
        let variables = list(spec, "variables")
            .iter()
            .enumerate()
            .map(|(index, variable)| {
                let program = scope.compile(text(variable, "expression"), Usage::Variable(index))?;
                Ok(Variable {
                    name: text(variable, "name").to_owned(),
                    program,
                })
            });
        Self {
            name: meta::name(policy).to_owned(),
            matcher: Matcher::for_policy(&spec["matchConstraints"]),
            fails_open: spec["failurePolicy"] == "Ignore",
            param_kind: get(spec, "paramKind").cloned(),
            conditions: Conditions::new(spec, &scope),
            variables: variables.collect(),
            rules: R::new(spec, &scope),
        }
    }
}

/// A binding of either kind.
struct Binding {
    name: String,
    spec: Value,
    matcher: Matcher,
}

impl Binding {
    fn all(bindings: &[Arc<Value>]) -> Vec<Self> {
        let new = |binding: &Arc<Value>| Self {
            name: meta::name(binding).to_owned(),
            spec: binding["spec"].clone(),
            matcher: Matcher::for_policy(&binding["spec"]["matchResources"]),
        };
        bindings.iter().map(new).collect()
    }
}

/// The stored policies and bindings of one kind.
struct PolicyCache<R> {
    policies: DerivedCache<Vec<Policy<R>>>,
    bindings: DerivedCache<Vec<Binding>>,
}

impl<R: Rules> PolicyCache<R> {
    fn new(policies: &'static str, bindings: &'static str) -> Self {
        Self {
            policies: DerivedCache::new(GROUP, policies, Policy::all).failing_closed(),
            bindings: DerivedCache::new(GROUP, bindings, Binding::all).failing_closed(),
        }
    }

    /// The current policies and bindings, unless there is no binding.
    fn snapshot(&self, storage: &Storage) -> Result<Option<Snapshot<R>>, Status> {
        let bindings = self.bindings.get(storage)?;
        if bindings.is_empty() {
            return Ok(None);
        }
        Ok(Some(Snapshot {
            policies: self.policies.get(storage)?,
            bindings,
        }))
    }
}

struct Snapshot<R> {
    policies: Arc<Vec<Policy<R>>>,
    bindings: Arc<Vec<Binding>>,
}

impl<R> Snapshot<R> {
    /// Each policy with each of its bindings, in the order of their names.
    fn pairs(&self) -> Vec<(&Policy<R>, &Binding)> {
        let mut pairs = Vec::new();
        for policy in self.policies.iter() {
            let bindings = self
                .bindings
                .iter()
                .filter(|binding| binding.spec["policyName"] == *policy.name);
            pairs.extend(bindings.map(|binding| (policy, binding)));
        }
        pairs
    }
}

/// A policy and a binding that both match a request.
struct Invocation<'a> {
    /// The version of the resource that the policy has matched.
    resource: Cow<'a, Resource>,
    variables: &'a [Variable],
    namespace: Arc<Value>,
    /// The policy is evaluated once for each. A single null if it has no parameters.
    params: Vec<Value>,
}

impl<R> Policy<R> {
    /// Matches a request and collects the parameters. The failure policy applies to the error.
    async fn invocation<'a>(
        &'a self,
        binding: &Binding,
        attributes: &Attributes<'a>,
        object: &Value,
    ) -> Result<Option<Invocation<'a>>, InvocationError> {
        let matched = self.matcher.matched(attributes, object);
        let Some(resource) = matched.map_err(|status| InvocationError::Policy(status.into()))? else {
            return Ok(None);
        };
        let matched = binding.matcher.matched(attributes, object);
        if matched
            .map_err(|status| InvocationError::Binding(status.into()))?
            .is_none()
        {
            return Ok(None);
        }
        let variables = self
            .variables
            .as_deref()
            .map_err(|error| InvocationError::Policy(ConfigError::Variable(error.clone())))?;
        let mut params = vec![Value::Null];
        if let Some(kind) = &self.param_kind {
            let kind = params::resource(attributes.storage, kind).map_err(InvocationError::Policy)?;
            if let Some(reference) = get(&binding.spec, "paramRef") {
                params = params::collect(attributes, &kind, reference)
                    .await
                    .map_err(InvocationError::Binding)?;
            }
        }
        let namespace = attributes
            .storage
            .try_peek("", "namespaces", "", attributes.namespace)
            .map_err(|status| InvocationError::Policy(status.into()))?
            .unwrap_or_default();
        Ok(Some(Invocation {
            resource,
            variables,
            namespace,
            params,
        }))
    }
}

/// The 403 of a request that a policy denies. kubectl prints the cause, and not the message, for the reason
/// `Invalid`.
fn forbidden(attributes: &Attributes<'_>, object: &Value, message: String) -> Status {
    let name = attributes
        .payload
        .map_or_else(|| name_or_prefix(object), |payload| payload.name);
    Status::forbidden(attributes.resource, name, &message).with_cause("", &message, "")
}

//! The admission chain: [`Chain::mutate`] completes an object, the strategy validates it, and
//! [`Chain::validate`] checks the final result. In each phase the plugins of `builtin.rs` run first, then the
//! admission policies, and then the webhooks.

pub(crate) mod account_token;
mod attributes;
mod builtin;
pub(crate) mod certificate;
mod default_class;
mod device;
mod escalation;
mod expression;
mod gaps;
mod ingress;
mod ingress_claims;
pub mod keys;
mod limits;
mod matching;
mod middlewares;
pub(crate) mod namespace;
pub(crate) mod node;
mod node_features;
mod node_volume;
mod pod;
mod pod_resize;
mod policy;
mod pool_lease;
pub(crate) mod quota;
mod review;
mod rootless;
mod runtime_class;
mod security;
mod service_account;
mod signer;
mod sleep;
pub(crate) mod system_pod;
mod topology;
mod virtual_ip;
mod volume_labels;
mod volume_settings;
mod volume_source;
mod volumes;
mod webhook;

use std::sync::Arc;

use serde_json::Value;

pub(crate) use attributes::{Attributes, Operation, Payload};
use ingress_claims::IngressClaims;
use policy::{MutatingPolicies, Reinvocations, ValidatingPolicies};
use webhook::{Passes, Webhooks};

use crate::{dialer::Dialer, profile::Plugin, status::Status};

/// The plugins that have state.
pub(crate) struct Chain {
    mutating_policies: MutatingPolicies,
    validating_policies: ValidatingPolicies,
    webhooks: Webhooks,
    ingress_claims: IngressClaims,
}

impl Chain {
    pub(crate) fn new(dialer: Arc<Dialer>) -> Self {
        Self {
            mutating_policies: MutatingPolicies::new(),
            validating_policies: ValidatingPolicies::new(),
            webhooks: Webhooks::new(dialer),
            ingress_claims: IngressClaims::default(),
        }
    }

    /// Runs the mutating phase. If a policy or webhook changes the object, the built-in plugins run once
    /// more, and so do the policies and webhooks that ask for it.
    pub(crate) async fn mutate(&self, attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
        mutate_built_in(attributes, object).await?;
        if !attributes.is_extensible() {
            return self.ingress_claims.record(attributes, object).await;
        }
        let mut policies = Reinvocations::default();
        let mut passes = Passes::default();
        let mut changed = false;
        if attributes.storage.runs(Plugin::MutatingAdmissionPolicy) {
            changed |= self
                .mutating_policies
                .mutate(attributes, object, &mut policies)
                .await?;
        }
        if attributes.storage.runs(Plugin::MutatingAdmissionWebhook) {
            changed |= self.webhooks.mutate(attributes, object, &mut passes).await?;
        }
        if changed {
            mutate_built_in(attributes, object).await?;
            policies.run(attributes, object).await?;
            self.webhooks.reinvoke(attributes, object, passes).await?;
        }
        self.ingress_claims.record(attributes, object).await
    }

    /// Runs the validating phase over the object that would be stored. Returns the warnings of the built-in
    /// plugins.
    pub(crate) async fn validate(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
    ) -> Result<Vec<String>, Status> {
        let mut warnings = Vec::new();
        if attributes.payload.is_none() {
            let check = || builtin::validate(attributes, object);
            warnings = attributes.storage.retry_if_stale(check).await?;
        }
        if !attributes.is_extensible() {
            return Ok(warnings);
        }
        let shown = match (attributes.operation, attributes.payload) {
            (Operation::Create, None) => attributes.resource.strategy.validating_form(object),
            _ => None,
        };
        let object = shown.as_ref().unwrap_or(object);
        if attributes.storage.runs(Plugin::ValidatingAdmissionPolicy) {
            self.validating_policies.validate(attributes, object).await?;
        }
        if attributes.storage.runs(Plugin::ValidatingAdmissionWebhook) {
            self.webhooks.validate(attributes, object).await?;
        }
        Ok(warnings)
    }

    /// Runs both phases for the deletion of an object. Mutating webhooks are called too, but can only refuse.
    pub(crate) async fn delete(&self, attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
        if attributes.is_extensible() && attributes.storage.runs(Plugin::MutatingAdmissionWebhook) {
            self.webhooks.notify_mutating(attributes, object).await?;
        }
        self.validate(attributes, object).await.map(drop)
    }
}

async fn mutate_built_in(attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
    if attributes.storage.runs(Plugin::PodTopologyLabels) {
        topology::copy_labels(attributes, object);
    }
    if attributes.payload.is_some() {
        return Ok(());
    }
    attributes
        .storage
        .retry_if_stale(|| builtin::mutate(attributes, object))
        .await
}

//! Admission webhooks: mutating ones run in sequence, validating ones concurrently.

mod audit;
mod call;

use std::{sync::Arc, time::Duration};

use serde_json::Value;
use skiff_resources::value::{int, list, text};

use super::{
    attributes::Attributes,
    expression::{Conditions, Input},
    matching::Matcher,
    review,
};
use crate::{
    dialer::{Dialer, Remote},
    status::Status,
    storage::DerivedCache,
};
use audit::CallPosition;
use call::Failure;

const GROUP: &str = "admissionregistration.k8s.io";

/// The phase of admission in which a webhook is called.
#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Mutating,
    Validating,
}

/// The result of a webhook that lets a request pass.
enum Outcome {
    /// The webhook does not match the request, and was not called.
    Skipped,
    Unchanged,
    Mutated(Value),
    /// The call has failed, and the failure policy ignores that.
    FailedOpen,
}

/// One item of a configuration's `webhooks`.
pub(super) struct Webhook {
    name: String,
    /// The name of the configuration that lists the webhook.
    configuration: String,
    remote: Remote,
    matcher: Matcher,
    conditions: Conditions,
    timeout: Duration,
    /// `failurePolicy: Ignore`.
    fails_open: bool,
    /// `reinvocationPolicy: IfNeeded`.
    reinvoke: bool,
    /// The `apiVersion` of the AdmissionReview.
    review_version: String,
}

impl Webhook {
    fn all(configurations: &[Arc<Value>]) -> Vec<Self> {
        let mut webhooks = Vec::new();
        for configuration in configurations {
            let name = text(configuration, "metadata.name");
            webhooks.extend(
                list(configuration, "webhooks")
                    .iter()
                    .map(|config| Self::new(name, config)),
            );
        }
        webhooks
    }

    fn new(configuration: &str, config: &Value) -> Self {
        let mut versions = list(config, "admissionReviewVersions")
            .iter()
            .filter_map(Value::as_str);
        let version = versions.find(|version| matches!(*version, "v1" | "v1beta1"));
        Self {
            name: text(config, "name").to_owned(),
            configuration: configuration.to_owned(),
            remote: Remote::from_config(&config["clientConfig"]),
            matcher: Matcher::new(config, "rules"),
            conditions: Conditions::new(config, &Default::default()),
            timeout: Duration::from_secs(int(config, "timeoutSeconds").unwrap_or(10).unsigned_abs()),
            fails_open: config["failurePolicy"] == "Ignore",
            reinvoke: config["reinvocationPolicy"] == "IfNeeded",
            review_version: format!("admission.k8s.io/{}", version.unwrap_or("v1")),
        }
    }

    /// Calls a mutating webhook if it matches. Returns the object if the webhook has changed it.
    async fn mutate(
        &self,
        dialer: &Dialer,
        attributes: &Attributes<'_>,
        object: &Value,
        position: CallPosition,
    ) -> Result<Option<Value>, Status> {
        let outcome = Box::pin(self.admit(dialer, attributes, object, Phase::Mutating)).await;
        audit::record_mutation(&attributes.ctx.annotations, self, position, &outcome);
        match outcome? {
            Outcome::Mutated(mutated) => Ok(Some(mutated)),
            Outcome::Skipped | Outcome::Unchanged | Outcome::FailedOpen => Ok(None),
        }
    }

    /// Calls the webhook if it matches.
    async fn admit(
        &self,
        dialer: &Dialer,
        attributes: &Attributes<'_>,
        object: &Value,
        phase: Phase,
    ) -> Result<Outcome, Status> {
        let Some(matched) = self.matcher.matched(attributes, object)? else {
            return Ok(Outcome::Skipped);
        };
        let request = if phase == Phase::Mutating {
            review::mutating_request(attributes, &matched, object).await?
        } else {
            review::request(attributes, &matched, object).await?
        };
        let input = Input {
            attributes,
            request: &request,
            namespace: &Value::Null,
            params: &Value::Null,
        };
        match self.conditions.are_met(input) {
            Ok(true) => {}
            Err(why) if !self.fails_open => return Err(attributes.forbidden(object, &why.to_string())),
            Ok(false) | Err(_) => return Ok(Outcome::Skipped),
        }
        match call::call(self, dialer, attributes, request, phase).await {
            Ok(None) => Ok(Outcome::Unchanged),
            Ok(Some(patched)) => match review::accept_mutation(attributes, &matched, object, patched).await {
                Ok(mutated) if mutated == *object => Ok(Outcome::Unchanged),
                Ok(mutated) => Ok(Outcome::Mutated(mutated)),
                Err(why) => Err(call::bad_patch(self, &why)),
            },
            Err(Failure::Refused(status)) => Err(status),
            Err(Failure::Unanswered(why)) if self.fails_open => {
                tracing::warn!(webhook = self.name, why, "webhook failed and is ignored");
                Ok(Outcome::FailedOpen)
            }
            Err(Failure::Unanswered(why)) => Err(Status::internal(format!(
                "failed calling webhook {:?}: {why}",
                self.name
            ))),
        }
    }
}

/// The configured webhooks.
pub(super) struct Webhooks {
    mutating: DerivedCache<Vec<Webhook>>,
    validating: DerivedCache<Vec<Webhook>>,
    dialer: Arc<Dialer>,
}

/// The state of the mutating webhooks across the two passes of one request.
#[derive(Default)]
pub(super) struct Passes {
    /// The webhooks of the first pass; the second one must not see newer ones.
    webhooks: Option<Arc<Vec<Webhook>>>,
    /// For each webhook that asks for reinvocation, the object as it has left it.
    left: Vec<(usize, Value)>,
}

impl Webhooks {
    pub(super) fn new(dialer: Arc<Dialer>) -> Self {
        Self {
            mutating: DerivedCache::new(GROUP, "mutatingwebhookconfigurations", Webhook::all)
                .failing_closed(),
            validating: DerivedCache::new(GROUP, "validatingwebhookconfigurations", Webhook::all)
                .failing_closed(),
            dialer,
        }
    }

    /// Runs the first pass of mutating webhooks. Returns whether they have changed the object.
    pub(super) async fn mutate(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
        passes: &mut Passes,
    ) -> Result<bool, Status> {
        let webhooks = passes.webhooks.insert(self.mutating.get(attributes.storage)?);
        let mut changed = false;
        for (index, webhook) in webhooks.iter().enumerate() {
            let is_reinvoked = webhook.reinvoke && webhook.matcher.matched(attributes, object)?.is_some();
            let position = CallPosition { round: 0, index };
            if let Some(mutated) = webhook.mutate(&self.dialer, attributes, object, position).await? {
                *object = mutated;
                changed = true;
            }
            if is_reinvoked {
                passes.left.push((index, object.clone()));
            }
        }
        Ok(changed)
    }

    /// Calls once more the webhooks that ask for it, if the object has changed since their first call.
    pub(super) async fn reinvoke(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
        passes: Passes,
    ) -> Result<(), Status> {
        let webhooks = passes.webhooks.unwrap_or_default();
        for (index, left) in passes.left {
            let position = CallPosition { round: 1, index };
            if left != *object
                && let Some(mutated) = webhooks[index]
                    .mutate(&self.dialer, attributes, object, position)
                    .await?
            {
                *object = mutated;
            }
        }
        Ok(())
    }

    /// Calls the mutating webhooks for a delete, which has no object to mutate.
    pub(super) async fn notify_mutating(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        let webhooks = self.mutating.get(attributes.storage)?;
        for (index, webhook) in webhooks.iter().enumerate() {
            let position = CallPosition { round: 0, index };
            webhook.mutate(&self.dialer, attributes, object, position).await?;
        }
        Ok(())
    }

    /// Calls the validating webhooks, and returns the first refusal in the order of their configurations.
    pub(super) async fn validate(&self, attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
        let webhooks = self.validating.get(attributes.storage)?;
        let calls: Vec<_> = webhooks
            .iter()
            .map(|webhook| webhook.admit(&self.dialer, attributes, object, Phase::Validating))
            .collect();
        let outcomes = futures::future::join_all(calls).await;
        audit::record_validations(&attributes.ctx.annotations, &webhooks, &outcomes);
        outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
    }
}

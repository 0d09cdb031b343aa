//! The annotations that the calls of webhooks leave on the audit event of a request.

use serde_json::{Value, json};
use skiff_resources::{validate::names, value::entries};

use super::{Outcome, Webhook};
use crate::{
    request::AuditAnnotations,
    status::{Status, clip},
};

/// The most annotations that are taken from one response.
const MAX_PER_RESPONSE: usize = 32;

/// The place of a call in the mutating phase.
#[derive(Clone, Copy)]
pub(super) struct CallPosition {
    /// 0 in the first pass, and 1 in a reinvocation.
    pub(super) round: u8,
    /// The position of the webhook among all mutating ones.
    pub(super) index: usize,
}

/// Records the `auditAnnotations` of a response as `WEBHOOK/KEY`, if that is a qualified name.
pub(super) fn record_response(annotations: &AuditAnnotations, webhook: &str, response: &Value) {
    for (key, value) in entries(response, "auditAnnotations").take(MAX_PER_RESPONSE) {
        let key = format!("{webhook}/{key}");
        if let Some(value) = value.as_str()
            && names::qualified_name(&key).is_empty()
        {
            annotations.set(&key, &clip(value, AuditAnnotations::MAX_VALUE_BYTES));
        }
    }
}

/// Records whether a mutating webhook has changed the object, and whether its failure was ignored.
pub(super) fn record_mutation(
    annotations: &AuditAnnotations,
    webhook: &Webhook,
    CallPosition { round, index }: CallPosition,
    outcome: &Result<Outcome, Status>,
) {
    if matches!(outcome, Ok(Outcome::Skipped)) {
        return;
    }
    let key = format!("mutation.webhook.admission.k8s.io/round_{round}_index_{index}");
    let mutated = matches!(outcome, Ok(Outcome::Mutated(_)));
    let value = json!({"configuration": webhook.configuration, "webhook": webhook.name, "mutated": mutated});
    annotations.set(&key, &value.to_string());
    if matches!(outcome, Ok(Outcome::FailedOpen)) {
        annotations.set(&format!("failed-open.{key}"), &webhook.name);
    }
}

/// Records the validating webhooks whose failure was ignored. Their index counts only those that were called.
pub(super) fn record_validations(
    annotations: &AuditAnnotations,
    webhooks: &[Webhook],
    outcomes: &[Result<Outcome, Status>],
) {
    let called = webhooks
        .iter()
        .zip(outcomes)
        .filter(|(_, outcome)| !matches!(outcome, Ok(Outcome::Skipped)));
    for (index, (webhook, outcome)) in called.enumerate() {
        if matches!(outcome, Ok(Outcome::FailedOpen)) {
            let key = format!("failed-open.validating.webhook.admission.k8s.io/round_0_index_{index}");
            annotations.set(&key, &webhook.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_annotations_of_a_response_are_bounded() {
        let long = "x".repeat(2 * AuditAnnotations::MAX_VALUE_BYTES);
        let many: serde_json::Map<_, _> = (0..2 * MAX_PER_RESPONSE)
            .map(|number| (format!("k{number}"), json!(long)))
            .collect();
        let annotations = AuditAnnotations::collecting();
        record_response(&annotations, "a.example.com", &json!({"auditAnnotations": many}));
        let recorded = annotations.joined();
        assert_eq!(recorded.len(), MAX_PER_RESPONSE);
        assert!(recorded.iter().all(|(_, value)| value.len() < long.len()));
    }
}

//! The statuses of routes and policies, which have an entry for each parent and controller.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skiff_formats::json::list;

use super::{Condition, Fault, Update, merge};
use crate::{CONTROLLER, GROUP, Kind, Meta, objects::Object, policies::Policy, routes::Binding, spec};

/// Returns the update of a route's status. `over_limit` is set if the route's namespace has no room for it.
pub fn for_route(
    kind: Kind,
    route: &Object<spec::Route>,
    binding: &Binding,
    over_limit: Option<&Fault>,
    now: &str,
) -> Option<Update> {
    let findings = &binding.findings;
    let entries = binding.parents.iter().map(|(reference, refusal)| {
        let refusal = refusal.as_ref().or(over_limit);
        let mut conditions = vec![
            Condition::unless("Accepted", refusal).with_message(findings.warning),
            Condition::unless("ResolvedRefs", findings.unresolved.as_ref()),
        ];
        if refusal.is_none()
            && let Some(fault) = &findings.invalid
        {
            conditions.push(Condition::with("PartiallyInvalid", fault.clone()));
        }
        let mut reference = json!(reference);
        if let Some(fields) = reference.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        (reference, conditions)
    });
    with_entries(kind, &route.meta, &route.status(), entries.collect(), now)
}

/// Returns the update of a policy's status. `gateways` has the keys of the Gateways with a route to one of
/// the policy's Services.
pub fn for_policy(
    object: &Object<spec::Policy>,
    policy: &Policy,
    gateways: &BTreeSet<&str>,
    now: &str,
) -> Option<Update> {
    let entries = gateways
        .iter()
        .filter_map(|key| key.split_once('/'))
        .map(|(namespace, name)| {
            let conditions = vec![
                Condition::unless("Accepted", policy.detached.as_ref().or(policy.tls.as_ref().err())),
                Condition::unless("ResolvedRefs", policy.unresolved.as_ref()),
            ];
            (
                json!({"group": GROUP, "kind": "Gateway", "namespace": namespace, "name": name}),
                conditions,
            )
        });
    with_entries(
        Kind::BackendTlsPolicy,
        &object.meta,
        &object.status(),
        entries.collect(),
        now,
    )
}

/// Returns an update that replaces skiff's entries in place. Two controllers that each moved their own to the
/// end would never stop writing.
fn with_entries(
    kind: Kind,
    meta: &Meta,
    stored: &Value,
    mut own: Vec<(Value, Vec<Condition>)>,
    now: &str,
) -> Option<Update> {
    let (field, reference_field, limit) = match kind {
        Kind::BackendTlsPolicy => ("ancestors", "ancestorRef", 16),
        _ => ("parents", "parentRef", 32_usize),
    };
    let entry = |known: &Value, (reference, conditions): (Value, Vec<Condition>)| {
        let conditions = merge(known, &conditions, meta, now);
        json!({reference_field: reference, "controllerName": CONTROLLER, "conditions": conditions})
    };
    let mut entries = Vec::new();
    for known in list(stored, field) {
        if known["controllerName"] != CONTROLLER {
            entries.push(known.clone());
        } else if let Some(index) = own
            .iter()
            .position(|(reference, _)| *reference == known[reference_field])
        {
            entries.push(entry(known, own.remove(index)));
        }
    }
    own.truncate(limit.saturating_sub(entries.len()));
    entries.extend(own.into_iter().map(|new| entry(&Value::Null, new)));
    Update::unless_stored(kind, meta, stored, json!({field: entries}))
}

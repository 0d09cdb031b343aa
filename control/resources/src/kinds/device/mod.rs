//! The kinds of dynamic resource allocation (`resource.k8s.io`).

mod claim;
mod slice;
mod status;

use serde_json::Value;

use super::declared::DeclaredStrategy;
use crate::{
    print::{AGE, NAME, column},
    validate::{Path, fields, meta},
    value::{get_mut, has, list, list_mut, set_default_int, set_default_text, text},
};

const SPEC: Path<'static> = Path::root("spec");

pub(crate) const CLASS: DeclaredStrategy = DeclaredStrategy {
    has_generation: true,
    validate: |errors, object, _| claim::class(errors, &SPEC, &object["spec"]),
    ..DeclaredStrategy::CLUSTER
};

pub(crate) const CLAIM: DeclaredStrategy = DeclaredStrategy {
    status: Some(status::validate),
    status_change: status::change,
    defaults: |object| {
        default_requests(list_mut(object, "spec.devices.requests"));
        list_mut(object, "status.allocation.devices.results")
            .iter_mut()
            .for_each(default_tolerations);
    },
    validate: |errors, object, _| fields::member(errors, &SPEC, &object["spec"], "devices", claim::devices),
    immutable: &["spec"],
    columns: &[
        NAME,
        column("State", "string", "Whether the claim is allocated and reserved."),
        AGE,
    ],
    cells: |object| {
        let states = [
            ("deleted", has(object, "metadata.deletionTimestamp")),
            ("allocated", has(object, "status.allocation")),
            ("reserved", !list(object, "status.reservedFor").is_empty()),
        ];
        let states: Vec<&str> = states
            .iter()
            .filter(|state| state.1)
            .map(|state| state.0)
            .collect();
        vec![if states.is_empty() {
            "pending".into()
        } else {
            states.join(",").into()
        }]
    },
    ..DeclaredStrategy::NAMESPACED
};

pub(crate) const CLAIM_TEMPLATE: DeclaredStrategy = DeclaredStrategy {
    defaults: |object| default_requests(list_mut(object, "spec.spec.devices.requests")),
    validate: |errors, object, _| {
        meta::template(errors, &SPEC, &object["spec"]);
        fields::member(errors, &SPEC, &object["spec"], "spec.devices", claim::devices);
    },
    immutable: &["spec"],
    ..DeclaredStrategy::NAMESPACED
};

pub(crate) const SLICE: DeclaredStrategy = DeclaredStrategy {
    has_generation: true,
    validate: |errors, object, _| slice::spec(errors, &SPEC, &object["spec"]),
    immutable: &["spec.driver", "spec.nodeName", "spec.pool.name"],
    selectable: &["spec.driver", "spec.nodeName", "spec.pool.name"],
    columns: &[
        NAME,
        column("Node", "string", "The node that has the devices."),
        column("Driver", "string", "The driver that publishes them."),
        column("Pool", "string", "The pool that they belong to."),
        AGE,
    ],
    cells: |object| {
        Vec::from(
            ["spec.nodeName", "spec.driver", "spec.pool.name"].map(|path| Value::from(text(object, path))),
        )
    },
    ..DeclaredStrategy::CLUSTER
};

pub(crate) const TAINT_RULE: DeclaredStrategy = DeclaredStrategy {
    has_generation: true,
    status: Some(fields::conditions),
    validate: |errors, object, _| slice::taint(errors, &SPEC.field("taint"), &object["spec"]["taint"]),
    columns: &[
        NAME,
        column("Key", "string", "The key of the taint."),
        column("Value", "string", "The value of the taint."),
        column("Effect", "string", "The effect of the taint."),
        AGE,
    ],
    cells: |object| {
        Vec::from(["key", "value", "effect"].map(|field| Value::from(text(&object["spec"]["taint"], field))))
    },
    ..DeclaredStrategy::CLUSTER
};

fn default_requests(requests: &mut [Value]) {
    for request in requests {
        if let Some(exactly) = get_mut(request, "exactly") {
            default_request(exactly);
        }
        list_mut(request, "firstAvailable")
            .iter_mut()
            .for_each(default_request);
    }
}

fn default_request(request: &mut Value) {
    set_default_text(request, "allocationMode", "ExactCount");
    if text(request, "allocationMode") == "ExactCount" {
        set_default_int(request, "count", 1);
    }
    default_tolerations(request);
}

fn default_tolerations(request: &mut Value) {
    for toleration in list_mut(request, "tolerations") {
        set_default_text(toleration, "operator", "Equal");
    }
}

//! Node.

use std::collections::HashSet;

use serde_json::Value;
use skiff_objects::{Conditions as _, NodeFacts as _};

use super::pod::resources;

use crate::{
    Column, Part, Strategy, meta,
    print::{self, AGE, NAME, column, wide},
    validate::{
        Errors, Path, fields,
        meta::{self as metadata, Scope},
        names, one_per_family, quantity,
    },
    value::{carry, entries, get, get_mut, list, make_object, remove, set, set_default, text},
    warn,
};

pub(crate) struct Node;

/// The path under which Kubernetes reports `status.nodeInfo.swap`. A write of the status is not checked.
const SWAP: &str = "metadata.nodeSwapStatus";

impl Strategy for Node {
    fn default(&self, object: &mut Value) {
        // `podCIDR` and `podCIDRs` must agree.
        let range = text(object, "spec.podCIDR").to_owned();
        let first = list(object, "spec.podCIDRs").first().cloned();
        match first {
            None if !range.is_empty() => set(object, "spec.podCIDRs", vec![range]),
            Some(first) if range.is_empty() => set(object, "spec.podCIDR", first),
            Some(first) if first != range => set(object, "spec.podCIDRs", vec![range]),
            _ => {}
        }
        make_object(object, "spec");
        make_object(object, "status");
        if let Some(status) = get_mut(object, "status") {
            if let Some(capacity) = get(status, "capacity").cloned() {
                set_default(status, "allocatable", capacity);
            }
            resources::canonicalize(status, &["capacity", "allocatable"]);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        // A node registers with its status, so the status of a new Node is kept.
        remove(object, "spec.configSource");
        remove(object, "status.config");
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        if part == Part::Main {
            carry("spec.configSource", old, new);
        }
        if get(old, "status.config").is_none() {
            remove(new, "status.config");
        }
        meta::keep_generation(new, old);
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        (path == "spec.unschedulable").then(|| object.is_cordoned().to_string())
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Cluster, names::dns1123_subdomain);
        taints(errors, list(object, "spec.taints"));
        fields::positive(
            errors,
            &Path::root(SWAP),
            &object["status"]["nodeInfo"]["swap"],
            "capacity",
        );
        let ranges = Path::root("spec.podCIDRs");
        one_per_family(errors, &ranges, list(object, "spec.podCIDRs"), "", "CIDR");
        for (i, range) in list(object, "spec.podCIDRs").iter().enumerate() {
            crate::validate::cidr(errors, &ranges.index(i), text(range, ""));
        }
        for field in ["capacity", "allocatable"] {
            if let Some(amounts) = get(object, "status").and_then(|s| get(s, field)) {
                quantity::amounts(errors, &Path::root("status").field(field), amounts);
            }
        }
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut found = Vec::from_iter(
            get(object, "spec.externalID")
                .map(|_| "spec.externalID: this field is deprecated, and is unused by Kubernetes".into()),
        );
        warn::each(&Path::root("spec"), &object["spec"], "podCIDRs", |path, range| {
            warn::cidr(&mut found, path, range)
        });
        found
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        fields::distinct(errors, &Path::root("status"), &new["status"], "addresses");
        if get(new, "spec.externalID") != get(old, "spec.externalID") {
            errors.forbidden(&Path::root("spec.externalID"), "may not be updated");
        }
        if part == Part::Main {
            let set_once = |errors: &mut Errors, field: &str, detail: &str| {
                let at = |o| get(o, "spec").and_then(|s| get(s, field));
                if at(old).is_some() && at(old) != at(new) {
                    errors.forbidden(&Path::root("spec").field(field), detail);
                }
            };
            set_once(
                errors,
                "podCIDRs",
                "node updates may not change podCIDR except from \"\" to valid",
            );
            set_once(
                errors,
                "providerID",
                "node updates may not change providerID except from \"\" to valid",
            );
        }
        errors.append(
            self.validate(new)
                .into_iter()
                .filter(|error| part == Part::Main || !error.field.starts_with(SWAP)),
        );
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Status", "string", "Whether the node is ready and takes pods."),
            column("Roles", "string", "Roles, from labels."),
            AGE,
            column("Version", "string", "Version of the node agent."),
            wide("Internal-IP", "string", "Address inside the cluster."),
            wide("External-IP", "string", "Address outside the cluster."),
            wide("OS-Image", "string", "Operating system."),
            wide("Kernel-Version", "string", "Version of the kernel."),
            wide(
                "Container-Runtime",
                "string",
                "Container runtime and its version.",
            ),
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let mut status = match object.condition("Ready") {
            Some(_) if object.is_ready() => "Ready".to_owned(),
            Some(_) => "NotReady".to_owned(),
            None => "Unknown".to_owned(),
        };
        if object.is_cordoned() {
            status.push_str(",SchedulingDisabled");
        }
        let address = |kind| object.node_addresses(kind).next().unwrap_or("<none>").into();
        vec![
            status.into(),
            roles(object).into(),
            text(object, "status.nodeInfo.kubeletVersion").into(),
            address("InternalIP"),
            address("ExternalIP"),
            print::text_or(object, "status.nodeInfo.osImage", "<unknown>"),
            print::text_or(object, "status.nodeInfo.kernelVersion", "<unknown>"),
            print::text_or(object, "status.nodeInfo.containerRuntimeVersion", "<unknown>"),
        ]
    }
}

/// Roles by the labels `node-role.kubernetes.io/ROLE` and `kubernetes.io/role=ROLE`, sorted.
fn roles(object: &Value) -> String {
    let mut roles: Vec<&str> = entries(object, "metadata.labels")
        .filter_map(
            |(key, value)| match key.strip_prefix("node-role.kubernetes.io/") {
                Some(role) => Some(role),
                None if key == "kubernetes.io/role" => value.as_str(),
                None => None,
            },
        )
        .filter(|role| !role.is_empty())
        .collect();
    roles.sort_unstable();
    roles.dedup();
    print::join_or(&roles, "<none>")
}

fn taints(errors: &mut Errors, taints: &[Value]) {
    // Kubernetes gives them this path, too.
    let path = Path::root("metadata.taints");
    let mut seen = HashSet::new();
    for (i, taint) in taints.iter().enumerate() {
        let path = path.index(i);
        let key = text(taint, "key");
        let value = text(taint, "value");
        let effect = text(taint, "effect");
        errors.invalid_each(&path.field("key"), key, names::qualified_name(key));
        errors.invalid_each(&path.field("value"), value, names::label_value(value));
        errors.one_of(
            &path.field("effect"),
            effect,
            &["NoSchedule", "PreferNoSchedule", "NoExecute"],
        );
        if !seen.insert((key, effect)) {
            errors.duplicate(&path, taint.clone());
        }
    }
}

//! Pod.

pub(crate) mod annotations;
mod columns;
pub(crate) mod defaults;
mod label_keys;
pub(crate) mod pull_policy;
mod qos;
pub mod resources;
mod subresources;
pub(crate) mod validate;
pub(crate) mod warnings;

use serde_json::{Value, json};
use skiff_objects::PodFacts as _;
pub(crate) use skiff_objects::containers::LISTS as CONTAINER_LISTS;

pub use qos::qos_class;

use crate::{
    Column, Part, Strategy, meta,
    validate::{Errors, Path},
    value::{carry, flag, get, get_mut, int, list, make_object, set, text},
    warn::each,
};

/// The paths of all container lists in a pod.
pub const CONTAINER_PATHS: [&str; 3] = [
    "spec.initContainers",
    "spec.containers",
    "spec.ephemeralContainers",
];
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Visits all containers of the pod spec at `path`.
fn each_container<'a>(path: &Path<'_>, spec: &'a Value, mut visit: impl FnMut(&Path<'_>, &'a Value)) {
    for field in CONTAINER_LISTS {
        each(path, spec, field, &mut visit);
    }
}

/// Returns the text of the pod's first address, as it is stored.
fn primary_ip(pod: &Value) -> &str {
    let first = list(pod, "status.podIPs").first();
    first.map_or_else(|| text(pod, "status.podIP"), |ip| text(ip, "ip"))
}

pub(crate) struct Pod;

impl Strategy for Pod {
    fn default(&self, object: &mut Value) {
        make_object(object, "spec");
        defaults::pod(object);
    }

    fn prepare_create(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, "spec") {
            // Admission may have chosen the service account.
            defaults::service_account(spec);
        }
        defaults::pod_level(object);
        label_keys::merge(object);
        annotations::copy_apparmor_to_fields(object);
        // Kubernetes keeps a class that the client sent (`GetPodQOS`). Quotas and nodes compute their own.
        let class = get(object, "status.qosClass")
            .and_then(Value::as_str)
            .unwrap_or_else(|| qos_class(object));
        let mut status = json!({"phase": "Pending", "qosClass": class});
        // The condition is set here, because the scheduler ignores a gated pod.
        if !list(object, "spec.schedulingGates").is_empty() {
            status["conditions"] = json!([{
                "type": "PodScheduled",
                "status": "False",
                "reason": "SchedulingGated",
                "lastTransitionTime": object["metadata"]["creationTimestamp"],
                "message": "Scheduling is blocked due to non-empty scheduling gates",
            }]);
        }
        set(object, "status", status);
        meta::first_generation(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        match part {
            Part::Main => {
                carry("status", old, new);
                subresources::keep_pod_level(new, old);
                meta::count_changes(new, old, &["spec"]);
            }
            Part::Status => {
                carry("spec", old, new);
                subresources::keep_unset_status(new, old);
                meta::keep_generation(new, old);
            }
            // The caller sets the node and the condition that goes with it.
            Part::Other("binding") => meta::keep_generation(new, old),
            Part::Other(name) => {
                carry("status", old, new);
                subresources::keep_other_spec(name, new, old);
                if name == "resize" {
                    subresources::keep_pod_level(new, old);
                    defaults::pod_level(new);
                }
                meta::count_changes(new, old, &["spec"]);
            }
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        validate::create(errors, object);
        super::network_limits::host_ports(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        validate::update::update(errors, part, new, old);
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        match path {
            "spec.host" => self.field(object, "spec.nodeName"),
            "spec.nodeName"
            | "spec.restartPolicy"
            | "spec.schedulerName"
            | "spec.serviceAccountName"
            | "status.phase"
            | "status.nominatedNodeName" => Some(text(object, path).to_owned()),
            "spec.hostNetwork" => Some(flag(object, path).to_string()),
            "status.podIP" => Some(primary_ip(object).to_owned()),
            "status.podIPs" => Some(String::new()),
            _ => None,
        }
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        warnings::pod(object)
    }

    fn warnings_before_create(&self, object: &Value) -> Vec<String> {
        let mut found = Vec::new();
        annotations::warn_apparmor(&mut found, &Path::root(""), object);
        found
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn own_cells(&self, object: &Value, now: i64) -> Vec<Value> {
        columns::cells(object, now)
    }

    /// `terminationGracePeriodSeconds`; nothing to wait for once the pod has ended or before it has a node.
    fn default_grace_seconds(&self, object: &Value) -> Option<i64> {
        if object.has_ended() || object.node_name().is_empty() {
            return Some(0);
        }
        Some(int(object, "spec.terminationGracePeriodSeconds").unwrap_or(30))
    }
}

//! skiff's own limits on pods, pod templates and selectors. A quota counts objects, but the work of a node or
//! a controller is a product of these counts and others, such as the number of pods.

use serde_json::Value;

use crate::{
    CONTAINER_PATHS, Resource,
    value::{get, list},
};

/// The most containers of a pod, and the most volumes.
const MAX_PARTS: usize = 256;
/// The most `items` and projected sources in a pod's volumes. Each is at least one file on the node.
const MAX_VOLUME_ITEMS: usize = 8192;
/// The most supplemental groups, of which each container and its status get a copy.
const MAX_GROUPS: usize = 1024;
/// The most entries in the rules that are evaluated for each pod of a namespace, or of the cluster.
const MAX_SELECTOR_ENTRIES: usize = 1024;

/// The rules of a pod spec that select other pods.
const POD_RULES: [&str; 3] = [
    "affinity.podAffinity",
    "affinity.podAntiAffinity",
    "topologySpreadConstraints",
];

impl Resource {
    /// Returns the reason to refuse an object that exceeds a limit. A stored object above a limit can still
    /// be updated, if that count does not grow.
    pub fn exceeded_limit(&self, new: &Value, old: Option<&Value>) -> Option<String> {
        let counts = self.counts(new)?;
        let stored = old.and_then(|old| self.counts(old));
        counts
            .into_iter()
            .enumerate()
            .find_map(|(at, (what, max, count))| {
                if count <= max.max(stored.map_or(0, |stored| stored[at].2)) {
                    return None;
                }
                let subject = if self.pod_spec().is_some() {
                    "pod"
                } else {
                    "budget"
                };
                Some(format!(
                    "a {subject} may have at most {max} {what}, but this one has {count}"
                ))
            })
    }

    /// Returns the name, the limit and the value of each count, for the kinds that have limits.
    fn counts(&self, object: &Value) -> Option<[(&'static str, usize, usize); 6]> {
        let spec = match self.pod_spec() {
            Some(path) => get(object, path).unwrap_or(&Value::Null),
            None if self.is("policy", "poddisruptionbudgets") => &Value::Null,
            None => return None,
        };
        let containers = CONTAINER_PATHS.map(|path| list(spec, path.trim_start_matches("spec.")).len());
        let volumes = list(spec, "volumes");
        let claims = list(object, "spec.volumeClaimTemplates");
        let groups = list(spec, "securityContext.supplementalGroups");
        let rules = POD_RULES.map(|path| get(spec, path).map_or(0, entries));
        let selector = get(object, "spec.selector").map_or(0, entries);
        Some([
            ("containers", MAX_PARTS, containers.iter().sum()),
            ("volumes", MAX_PARTS, volumes.len() + claims.len()),
            (
                "items and sources in its volumes",
                MAX_VOLUME_ITEMS,
                volumes.iter().map(items).sum(),
            ),
            ("supplemental groups", MAX_GROUPS, groups.len()),
            (
                "values in its rules about other pods",
                MAX_SELECTOR_ENTRIES,
                rules.iter().sum(),
            ),
            ("values in its selector", MAX_SELECTOR_ENTRIES, selector),
        ])
    }
}

/// Counts the `items` of a volume or of a projected source, and the sources with theirs.
fn items(volume: &Value) -> usize {
    let own = ["configMap.items", "secret.items", "downwardAPI.items"].map(|path| list(volume, path).len());
    let sources = list(volume, "projected.sources").iter();
    own.iter().sum::<usize>() + sources.map(|source| items(source).max(1)).sum::<usize>()
}

/// Counts the strings and numbers within a value.
fn entries(value: &Value) -> usize {
    match value {
        Value::Array(items) => items.iter().map(entries).sum(),
        Value::Object(fields) => fields.values().map(entries).sum(),
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{find_kind, value::set};

    #[test]
    fn each_limit_is_exact_and_spares_an_update_that_does_not_grow() {
        let source = json!({"configMap": {"name": "a"}});
        type Wrap = fn(Value) -> Value;
        let plain: Wrap = |list| list;
        let projected: Wrap = |list| json!([{"projected": {"sources": list}}]);
        let secret: Wrap = |list| json!([{"secret": {"items": list}}]);
        let selector: Wrap = |list| json!({"matchExpressions": [{"values": list}]});
        let spread = "spec.template.spec.topologySpreadConstraints";
        let groups = "spec.securityContext.supplementalGroups";
        for (version, kind, path, wrap, max) in [
            ("v1", "Pod", "spec.initContainers", plain, 256),
            ("apps/v1", "StatefulSet", "spec.volumeClaimTemplates", plain, 256),
            ("v1", "Pod", "spec.volumes", projected, 8192),
            ("batch/v1", "Job", "spec.template.spec.volumes", secret, 8192),
            ("v1", "Pod", groups, plain, 1024),
            ("apps/v1", "Deployment", spread, plain, 1024),
            (
                "policy/v1",
                "PodDisruptionBudget",
                "spec.selector",
                selector,
                1024,
            ),
        ] {
            let object = |count| {
                let mut object = json!({});
                set(&mut object, path, wrap(vec![source.clone(); count].into()));
                object
            };
            let resource = find_kind(version, kind).unwrap();
            let is_refused = |new, old: Option<usize>| {
                let refusal = resource.exceeded_limit(&object(new), old.map(object).as_ref());
                refusal.is_some()
            };
            assert!(!is_refused(max, None) && is_refused(max + 1, None), "{path}");
            assert!(
                !is_refused(max + 2, Some(max + 2)) && !is_refused(max + 1, Some(max + 2)),
                "{path}"
            );
            assert!(is_refused(max + 3, Some(max + 2)), "{path}");
        }
    }
}

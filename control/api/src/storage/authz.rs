//! Authorization: the Node authorizer for nodes, then RBAC. The index of roles follows the store.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde_json::Value;
use skiff_auth::{
    Attributes, Decision, User,
    node::{Graph, VOLUME_NODE_LABEL},
    rbac::Policy,
};
use skiff_formats::json::list;
use skiff_objects::{PodFacts as _, containers};
use skiff_protocol::ingress::nginx;
use skiff_protocol::names::system_pod::{COREFILE_MAP, Part};
use skiff_protocol::volume::MEMBER_PREFIX;
use skiff_resources::kinds::ingress;

use crate::{
    request::RequestInfo,
    status::Status,
    storage::{Storage, Target, meta},
};

/// The current policy.
#[derive(Default)]
pub(crate) struct Authorizer {
    policy: ArcSwap<Policy>,
    /// Held from reading the roles until the policy is installed, so that an older policy never replaces a
    /// newer one.
    building: Mutex<()>,
}

const GROUP: &str = "rbac.authorization.k8s.io";
const KINDS: [&str; 4] = ["clusterroles", "clusterrolebindings", "roles", "rolebindings"];

impl Authorizer {
    pub(crate) fn policy(&self) -> Arc<Policy> {
        self.policy.load_full()
    }
}

impl Storage {
    /// Whether a user may do something.
    pub fn authorize(&self, user: &User, what: &Attributes<'_>) -> Decision {
        if let Some(node) = self.authorized_node(user) {
            let decision = skiff_auth::node::authorize(node, what, self);
            if decision.is_allowed() {
                return decision;
            }
        }
        self.authorizer().policy.load().authorize(user, what)
    }

    /// Returns the name of the node that a user is, if that grants any rights.
    pub(crate) fn authorized_node<'a>(&self, user: &'a User) -> Option<&'a str> {
        if self.profile().has_node_authorizer {
            user.node()
        } else {
            None
        }
    }

    /// Refuses an update that would create the object, unless the user may also create it.
    pub(crate) fn check_may_create(&self, user: &User, target: &Target<'_>) -> Result<(), Status> {
        let what = Attributes {
            verb: "create",
            group: &target.resource.group,
            resource: &target.resource.plural,
            namespace: target.namespace,
            name: target.name,
            ..Attributes::default()
        };
        self.require(user, &what)
    }

    /// Fails with 403 unless a user may do something.
    pub(crate) fn require(&self, user: &User, what: &Attributes<'_>) -> Result<(), Status> {
        match self.authorize(user, what) {
            Decision::Allow(_) => Ok(()),
            Decision::NoOpinion(why) => Err(refusal_for(user, what, &why)),
        }
    }

    /// Builds the policy from the stored roles and bindings.
    pub(crate) fn rebuild_policy(&self) -> Result<(), Status> {
        let _building = self.authorizer().building.lock();
        let mut objects = Vec::new();
        for plural in KINDS {
            // RBAC only grants, so leaving out an unreadable role or binding permits nothing.
            objects.extend(self.all(self.built_in(GROUP, plural)?, "")?);
        }
        let policy = Policy::build(objects.iter().map(|o| &**o));
        self.authorizer().policy.store(Arc::new(policy));
        Ok(())
    }

    /// Keeps the policy up to date until the store closes.
    pub(crate) async fn follow_policy(&self) {
        let rows = KINDS
            .into_iter()
            .filter_map(|plural| self.built_in(GROUP, plural).ok());
        let mut followers: Vec<_> = rows.map(|row| self.follow(row, |_| true)).collect();
        while !followers.is_empty() {
            let waits = followers.iter_mut().map(|f| Box::pin(f.next()));
            let (changes, _, _) = futures::future::select_all(waits).await;
            if changes.is_none() {
                return;
            }
            if let Err(error) = self.rebuild_policy() {
                tracing::error!(%error, "failed to rebuild the RBAC policy");
            }
        }
    }
}

/// Returns the 403 for a request that no authorizer allows.
pub(crate) fn refusal(user: &User, info: &RequestInfo, why: &str) -> Status {
    refusal_for(user, &info.attributes(), why)
}

/// Returns the 403 for one permission that a user lacks.
pub(crate) fn refusal_for(user: &User, what: &Attributes<'_>, why: &str) -> Status {
    let tail = if why.is_empty() {
        String::new()
    } else {
        format!(": {why}")
    };
    if what.resource.is_empty() {
        let text = format!(
            "forbidden: User \"{}\" cannot {} path \"{}\"{tail}",
            user.name, what.verb, what.path
        );
        return Status::denied(text).about("", "", "");
    }
    let resource = if what.subresource.is_empty() {
        what.resource.to_owned()
    } else {
        format!("{}/{}", what.resource, what.subresource)
    };
    let place = if what.namespace.is_empty() {
        "at the cluster scope".to_owned()
    } else {
        format!("in the namespace \"{}\"", what.namespace)
    };
    let text = format!(
        "User \"{}\" cannot {} resource \"{resource}\" in API group \"{}\" {place}{tail}",
        user.name, what.verb, what.group
    );
    Status::forbidden_for(what.group, what.resource, what.name, &text)
}

/// An unreadable object refers to nothing, so it gives a node no access.
impl Graph for Storage {
    fn refers(&self, node: &str, resource: &str, namespace: &str, name: &str) -> bool {
        // Every node of a kind cluster serves DNS by the Corefile.
        if (resource, namespace, name) == ("configmaps", Part::Dns.namespace(), COREFILE_MAP)
            && self.profile().kind_domain.is_some()
        {
            return true;
        }
        if resource == "podcertificaterequests" {
            let request = self.peek("certificates.k8s.io", resource, namespace, name);
            return request.is_some_and(|request| request["spec"]["nodeName"] == node);
        }
        if resource == "volumeattachments" {
            let attachment = self.peek("storage.k8s.io", resource, "", name);
            return attachment.is_some_and(|attachment| attachment["spec"]["nodeName"] == node);
        }
        if resource == "persistentvolumes" {
            let volume = self.peek("", resource, "", name).unwrap_or_default();
            let claim = |field| meta::text(&volume["spec"]["claimRef"], field);
            let is_claimed = !claim("namespace").is_empty();
            return is_claimed
                && self.refers(node, "persistentvolumeclaims", claim("namespace"), claim("name"));
        }
        if resource == "persistentvolumeclaims" {
            // The claim of an ephemeral volume is named after the pod.
            return self
                .pods_on(node, namespace)
                .any(|pod| pod.claim_names().any(|claim| claim == name));
        }
        self.specs_naming(node, namespace, name)
            .any(|spec| refers(&spec, resource, name))
            || (resource == "secrets" && self.is_csi_secret(node, namespace, name))
    }

    fn is_csi_claim(&self, namespace: &str, name: &str) -> bool {
        self.csi_volume(namespace, name).is_some()
    }

    fn pod_node(&self, namespace: &str, pod: &str) -> Option<String> {
        // A node may try to write the status of an absent pod. For an unreadable pod that write fails too.
        let pod = self.peek("", "pods", namespace, pod)?;
        Some(pod.node_name().to_owned())
    }

    fn stores(&self, node: &str, volume: &str) -> bool {
        let volume = self.peek("", "persistentvolumes", "", volume);
        volume.is_some_and(|volume| {
            let labels = &volume["metadata"]["labels"];
            labels[VOLUME_NODE_LABEL] == node || labels[format!("{MEMBER_PREFIX}{node}")].is_string()
        })
    }

    fn runs_as(&self, node: &str, namespace: &str, service_account: &str) -> bool {
        self.specs_naming(node, namespace, service_account)
            .any(|spec| spec["serviceAccountName"] == service_account)
    }

    fn is_ingress_secret(&self, namespace: &str, name: &str) -> bool {
        const NETWORKING: &str = "networking.k8s.io";
        let entries = |plural, namespace| {
            // A scan fails only when the store is closed, and no entries grant nothing.
            let page = self.scan(skiff_store::key::prefix(NETWORKING, plural, namespace));
            page.map(|page| page.entries).unwrap_or_default()
        };
        let stored = entries("ingressclasses", None);
        let readable: Vec<_> = stored.iter().filter_map(|entry| self.parse(entry).ok()).collect();
        let classes: Vec<_> = readable
            .iter()
            .map(|class| ingress::Class::from_object(class))
            .collect();
        // An unreadable class may be the default, or own an alias. While there is one, only an Ingress that
        // names a readable class is known to be served by the nodes.
        let is_served = |named: Option<&str>| {
            let is_known = readable.len() == stored.len()
                || readable.iter().any(|class| Some(meta::name(class)) == named);
            is_known && ingress::is_built_in(named, &classes)
        };
        // Only the Ingresses whose JSON mentions the Secret are parsed.
        let needle = format!("\"secretName\":\"{name}\"");
        let keys = nginx::SECRETS.map(|name| [nginx::PREFIX, name].concat());
        entries("ingresses", Some(namespace))
            .iter()
            .filter(|entry| {
                let mentions = |text: &str| memchr::memmem::find(&entry.value, text.as_bytes()).is_some();
                mentions(name) && keys.iter().chain([&needle]).any(|text| mentions(text))
            })
            .filter_map(|entry| self.parse(entry).ok())
            .filter(|object| is_served(ingress::class_name(object)))
            .any(|object| {
                let mut values = keys
                    .iter()
                    .filter_map(|key| object["metadata"]["annotations"][key].as_str());
                values.any(|value| nginx::secret_name(value, namespace) == Some(name))
                    || list(&object, "spec.tls")
                        .iter()
                        .any(|tls| tls["secretName"] == name)
            })
    }
}

/// Whether a pod's spec mentions a Secret or ConfigMap of its namespace.
fn refers(spec: &Value, resource: &str, name: &str) -> bool {
    let in_volumes = |kind: &str, field: &str| {
        list(spec, "volumes")
            .iter()
            .flat_map(|v| std::iter::once(v).chain(list(v, "projected.sources")))
            .any(|source| source[kind][field] == name || source[kind]["name"] == name)
    };
    let in_env = |from: &str, key: &str| {
        containers::LISTS
            .iter()
            .flat_map(|field| list(spec, field))
            .any(|c| {
                list(c, "envFrom").iter().any(|e| e[from]["name"] == name)
                    || list(c, "env").iter().any(|e| e["valueFrom"][key]["name"] == name)
            })
    };
    match resource {
        "secrets" => {
            in_volumes("secret", "secretName")
                || in_env("secretRef", "secretKeyRef")
                || list(spec, "imagePullSecrets").iter().any(|s| s["name"] == name)
                || list(spec, "volumes")
                    .iter()
                    .any(|v| v["csi"]["nodePublishSecretRef"]["name"] == name)
        }
        "configmaps" => in_volumes("configMap", "name") || in_env("configMapRef", "configMapKeyRef"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_refers_to_what_it_mounts_reads_and_pulls_with() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {
            "imagePullSecrets": [{"name": "pull"}],
            "volumes": [{"name": "v", "projected": {"sources": [{"configMap": {"name": "ca"}}, {"secret": {"name": "s1"}}]}},
                {"name": "w", "secret": {"secretName": "s2"}}],
            "containers": [{"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s3", "key": "k"}}}],
                "envFrom": [{"configMapRef": {"name": "c1"}}]}]}});
        for name in ["pull", "s1", "s2", "s3"] {
            assert!(refers(&pod["spec"], "secrets", name), "{name}");
        }
        for name in ["ca", "c1"] {
            assert!(refers(&pod["spec"], "configmaps", name), "{name}");
        }
        assert!(!refers(&pod["spec"], "secrets", "ca"));
        assert!(!refers(&pod["spec"], "secrets", "other"));
    }

    #[test]
    fn refusals_read_like_kubernetes() {
        let user = User::authenticated("bob", &[]);
        let what = Attributes {
            verb: "list",
            resource: "pods",
            namespace: "default",
            ..Attributes::default()
        };
        assert_eq!(
            refusal_for(&user, &what, "").message,
            "pods is forbidden: User \"bob\" cannot list resource \"pods\" in API group \"\" in the namespace \"default\""
        );
    }
}

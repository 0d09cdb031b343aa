//! Admission: refuses pods with demands that this node cannot meet and would otherwise silently ignore.
//! Reasons and texts are those of the kubelet's admission handlers.
//!
//! A node checks every new pod itself, because a pod that sets `nodeName` bypasses the scheduler. A running
//! pod is not checked again after an agent restart, and after a reboot only for its sysctls, AppArmor profile
//! and `spec.os`. Unlike the kubelet, the node does not preempt other pods to admit a critical one.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::{Api, ResourceExt as _};
use skiff_objects::PodFacts as _;
use skiff_pod_spec::{huge_pages, placement, quantity, sysctls};
use skiff_protocol::privileges::SAFE_SYSCTLS;

use crate::{
    allocation::Conflict,
    arrivals::Lookup,
    container::apparmor::{self, Request},
    context::Context,
    failure::{Cause, Failure},
    model::{self, View},
    pressure,
};

/// How long to wait for the current Node before a refusal.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

const SYSCTL: &str = "SysctlForbidden";
const APPARMOR: &str = "AppArmor";
const OS: &str = "PodOSNotSupported";

/// The reason and message of a refusal.
pub(crate) type Refusal = (String, String);

/// Decides on a pod that is new to this node, and allocates its requests if it is admitted. Returns `None` if
/// the decision has to wait for the `lookup` of the Node.
pub(super) fn admit(context: &Context, pod: &Pod, lookup: &Lookup) -> Option<Result<(), Refusal>> {
    if let Err(refusal) = check(context, pod) {
        return Some(Err(refusal));
    }
    let cached = context.node.object.borrow().clone();
    if cached.is_some() && fit(context, pod, cached.as_deref()).is_ok() {
        return Some(Ok(()));
    }
    // The scheduler may have seen a label, taint or extended resource change before our watch did, and a
    // refusal is final.
    let Lookup::Done(current) = lookup else {
        return None;
    };
    Some(fit(context, pod, current.as_deref().or(cached.as_deref())))
}

/// Reads this node's Node from the API server. Returns `None` after a failure, and admission then goes by the
/// watched copy.
pub(super) async fn look_up_node(context: Arc<Context>) -> Option<Arc<Node>> {
    let nodes: Api<Node> = Api::all(context.node.client.clone());
    let current = tokio::time::timeout(NODE_TIMEOUT, nodes.get(&context.node.name)).await;
    current.ok()?.ok().map(Arc::new)
}

/// Makes the checks that do not depend on the Node object.
fn check(context: &Context, pod: &Pod) -> Result<(), Refusal> {
    if let Some((reason, message)) = refusal(pod, &context.config.allowed_unsafe_sysctls) {
        return Err((reason.into(), message));
    }
    if pod
        .labels()
        .get("kubernetes.io/os")
        .is_some_and(|os| os != "linux")
    {
        let text = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
        return Err(("PodOSSelectorNodeLabelDoesNotMatch".into(), text.into()));
    }
    if let Some(message) = pressure::refusal(pod, &context.pressure.borrow()) {
        return Err((model::EVICTED.into(), message));
    }
    Ok(())
}

/// Checks the pod against the Node, if there is one yet, and against the other pods.
fn fit(context: &Context, pod: &Pod, node: Option<&Node>) -> Result<(), Refusal> {
    let failed = |name: &str, why: &str| Err((name.to_owned(), format!("Predicate {name} failed: {why}")));
    if node.is_some_and(|node| !placement::selects(pod, node)) {
        return failed(
            "NodeAffinity",
            "node(s) didn't match Pod's node affinity/selector",
        );
    }
    let taints = node.and_then(|node| node.spec.as_ref()?.taints.as_ref());
    let mut taints = taints.into_iter().flatten();
    if taints.any(|taint| taint.effect == "NoExecute" && !placement::tolerates(pod, taint)) {
        return failed(
            "TaintToleration",
            "node(s) had taints that the pod didn't tolerate",
        );
    }
    let advertised = node.and_then(|node| node.status.as_ref()?.capacity.as_ref());
    let advertised = advertised.into_iter().flatten();
    let advertised = advertised.filter_map(|(name, amount)| Some((name.clone(), quantity::value(amount)?)));
    // The node has no huge pages of a size that its capacity lacks.
    let absent = huge_pages::named_by(pod)
        .into_iter()
        .map(|name| (name.to_owned(), 0));
    let allocatable = advertised
        .chain(absent)
        .chain(context.usable_capacity().amounts())
        .collect();
    context.allocations.admit(pod, &allocatable).map_err(|conflict| {
        let reason = match &conflict {
            Conflict::Capacity { name, .. } | Conflict::Resource { name, .. } => format!("OutOf{name}"),
            Conflict::HostPort => "NodePorts".to_owned(),
        };
        (reason, conflict.to_string())
    })
}

/// Emits the event of a refusal and returns the pod's failure.
pub(crate) fn reject(context: &Context, pod: &Pod, (reason, message): Refusal) -> Failure {
    context.node.events.warn_pod(pod, &reason, message.clone());
    Failure::rejected(&reason, &message)
}

/// Returns the reason and message if this node cannot run the pod. `unsafe_sysctls` are allowed in addition
/// to the safe ones.
pub(crate) fn refusal(pod: &Pod, unsafe_sysctls: &[String]) -> Option<(&'static str, String)> {
    refusal_on(pod, unsafe_sysctls, skiff_runtime::apparmor::is_enabled)
}

fn refusal_on(
    pod: &Pod,
    unsafe_sysctls: &[String],
    has_apparmor: fn() -> bool,
) -> Option<(&'static str, String)> {
    let spec = pod.spec.as_ref()?;
    if spec.os.as_ref().is_some_and(|os| os.name != "linux") {
        let text = "Failed to admit pod as the OS field doesn't match node OS";
        return Some((OS, text.into()));
    }
    if let Some(why) = forbidden_sysctl(pod, unsafe_sysctls) {
        return Some((SYSCTL, format!("forbidden sysctl: {why}")));
    }
    if wants_apparmor_profile(pod) && !has_apparmor() {
        let text = format!("Cannot enforce AppArmor: {}", apparmor::Error::NotEnabled);
        return Some((APPARMOR, text));
    }
    None
}

/// Returns whether admission refused the pod, in which case none of its containers ever existed.
pub(crate) fn is_refused(pod: &Pod, view: &View) -> bool {
    if let Some(failure) = &view.failure {
        return failure.cause == Cause::Rejection;
    }
    // After a reboot, only the status in the API is left.
    let message = pod.status.as_ref().and_then(|status| status.message.as_ref());
    pod.has_ended() && message.is_some_and(|message| Cause::from_stored(None, message) == Cause::Rejection)
}

fn forbidden_sysctl(pod: &Pod, allowed: &[String]) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    sysctls::from_pod(pod).find_map(|sysctl| {
        let name = sysctl.name;
        let is_allowed = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == *pattern,
        };
        let is_safe = SAFE_SYSCTLS.iter().any(|(safe, _)| *safe == name);
        if !is_safe && !allowed.iter().any(is_allowed) {
            return Some(format!("{name:?} not allowlisted; {}", how_to_allow(&name)));
        }
        let namespace = namespace(&name);
        let is_shared_with_host = match namespace {
            Some("net") => pod.uses_host_network(),
            Some(_) => spec.host_ipc == Some(true),
            None => true,
        };
        let namespace = namespace.unwrap_or("kernel");
        is_shared_with_host.then(|| format!("{name:?} not allowed with host {namespace} enabled"))
    })
}

fn how_to_allow(sysctl: &str) -> String {
    if namespace(sysctl).is_some() {
        format!("remove it, or start the node with `--allowed-unsafe-sysctls {sysctl}`")
    } else {
        format!(
            "it applies to the whole host, so remove it, and set it there with `sudo sysctl -w {sysctl}=VALUE`"
        )
    }
}

/// Returns whether the sysctls that match a pattern, which may end in `*`, belong to a pod's namespaces and
/// not to the host.
pub fn is_namespaced(pattern: &str) -> bool {
    namespace(pattern.trim_end_matches('*')).is_some()
}

/// Returns the namespace that a sysctl belongs to.
fn namespace(sysctl: &str) -> Option<&'static str> {
    let is_ipc = sysctl == "kernel.sem"
        || ["kernel.shm", "kernel.msg", "fs.mqueue."]
            .iter()
            .any(|prefix| sysctl.starts_with(prefix));
    match sysctl {
        _ if is_ipc => Some("ipc"),
        _ if sysctl.starts_with("net.") => Some("net"),
        _ => None,
    }
}

/// Returns whether a container requests an AppArmor profile. An ephemeral container fails alone.
fn wants_apparmor_profile(pod: &Pod) -> bool {
    pod.init_and_main_containers()
        .any(|container| Request::for_container(pod, container).is_profile())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn refused(spec: Value, allowed: &[&str]) -> Option<(&'static str, String)> {
        let mut pod = json!({"spec": {"containers": [{"name": "a"}]}});
        let fields = pod["spec"].as_object_mut().unwrap();
        fields.extend(spec.as_object().unwrap().clone());
        let allowed: Vec<String> = allowed.iter().map(|name| (*name).to_owned()).collect();
        refusal_on(&serde_json::from_value(pod).unwrap(), &allowed, || false)
    }

    fn sysctl(name: &str, allowed: &[&str]) -> Option<String> {
        let spec = json!({"securityContext": {"sysctls": [{"name": name, "value": "1"}]}});
        refused(spec, allowed).map(|(_, message)| message)
    }

    #[test]
    fn only_safe_sysctls_are_set_unless_the_node_allows_more() {
        assert_eq!(sysctl("net.ipv4.tcp_syncookies", &[]), None);
        assert_eq!(sysctl("net/ipv4/tcp_syncookies", &[]), None);
        assert_eq!(
            sysctl("kernel.msgmax", &["net.*", "kernel.msgmnb"]).as_deref(),
            Some(
                "forbidden sysctl: \"kernel.msgmax\" not allowlisted; remove it, or start the node with \
                 `--allowed-unsafe-sysctls kernel.msgmax`"
            )
        );
        assert!(sysctl("vm.max_map_count", &[]).is_some_and(|why| why.contains("`sudo sysctl -w ")));
        assert_eq!(sysctl("kernel.msgmax", &["kernel.msg*"]), None);
        assert_eq!(sysctl("kernel.msgmax", &["kernel.msgmax"]), None);
        assert!(is_namespaced("net.core.somaxconn") && is_namespaced("kernel.msg*"));
        assert!(!is_namespaced("kernel.*") && !is_namespaced("vm.swappiness"));
    }

    #[test]
    fn sysctls_of_the_host_are_nobodys() {
        let spec = json!({"hostNetwork": true,
            "securityContext": {"sysctls": [{"name": "net.ipv4.tcp_syncookies", "value": "0"}]}});
        let why = "forbidden sysctl: \"net.ipv4.tcp_syncookies\" not allowed with host net enabled";
        assert_eq!(refused(spec, &[]), Some((SYSCTL, why.into())));
    }

    #[test]
    fn pods_of_another_system_or_with_profiles_of_the_node_are_refused() {
        let reason = |spec| refused(spec, &[]).map(|(reason, _)| reason);
        assert_eq!(reason(json!({"os": {"name": "windows"}})), Some(OS));
        assert_eq!(reason(json!({"os": {"name": "linux"}})), None);
        let local = json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": "x"}});
        assert_eq!(reason(json!({"securityContext": local})), Some(APPARMOR));
        let unconfined = json!({"appArmorProfile": {"type": "Unconfined"}});
        let container = json!({"name": "a", "securityContext": unconfined});
        assert_eq!(
            reason(json!({"securityContext": local, "containers": [container]})),
            None
        );
        let default = json!({"appArmorProfile": {"type": "RuntimeDefault"}});
        assert_eq!(reason(json!({"securityContext": default})), Some(APPARMOR));
    }

    #[test]
    fn an_apparmor_profile_by_annotation_is_refused_only_without_apparmor() {
        let reason = |profile: &str| {
            let pod = json!({"metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/a": profile}},
                "spec": {"containers": [{"name": "a"}]}});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            assert_eq!(refusal_on(&pod, &[], || true), None);
            refusal_on(&pod, &[], || false).map(|(reason, _)| reason)
        };
        assert_eq!(
            ["localhost/x", "runtime/default", "unconfined"].map(reason),
            [Some(APPARMOR), Some(APPARMOR), None]
        );
    }
}

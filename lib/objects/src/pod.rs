//! The facts of a pod.

use std::{borrow::Cow, net::IpAddr};

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use serde_json::Value;

use crate::{
    ContainerFacts,
    containers::{self, Spec},
    distinct_ips, items, text,
};

type Container<P> = <<P as PodFacts>::Spec as Spec>::Container;

/// A pod.
pub trait PodFacts {
    /// The type of the pod's spec.
    type Spec: Spec;

    /// Returns `spec`.
    fn pod_spec(&self) -> Option<&Self::Spec>;

    /// Returns `status.phase`, or the empty string.
    fn phase(&self) -> &str;

    /// Returns the node to which the pod is bound, or the empty string.
    fn node_name(&self) -> &str;

    /// Whether the pod sets `hostNetwork`.
    fn uses_host_network(&self) -> bool;

    /// Returns the addresses in `status.podIPs` and `status.podIP`, each once.
    fn ips(&self) -> Vec<IpAddr>;

    /// Returns the names of the pod's PersistentVolumeClaims, including those of its ephemeral volumes.
    fn claim_names(&self) -> impl Iterator<Item = Cow<'_, str>>;

    /// Whether the pod is in a terminal phase, which never changes again.
    fn has_ended(&self) -> bool {
        matches!(self.phase(), "Succeeded" | "Failed")
    }

    /// See [`containers::init_and_main`].
    fn init_and_main_containers(&self) -> impl Iterator<Item = &Container<Self>> {
        self.pod_spec().into_iter().flat_map(containers::init_and_main)
    }

    /// See [`containers::long_running`].
    fn long_running_containers(&self) -> impl Iterator<Item = &Container<Self>> {
        self.pod_spec().into_iter().flat_map(containers::long_running)
    }

    /// See [`containers::ports`].
    fn pod_ports(&self) -> impl Iterator<Item = &<Container<Self> as ContainerFacts>::Port> {
        self.pod_spec().into_iter().flat_map(containers::ports)
    }
}

/// Returns the name of the claim that is made for a pod's ephemeral volume.
pub fn ephemeral_claim_name(pod: &str, volume: &str) -> String {
    format!("{pod}-{volume}")
}

impl PodFacts for Value {
    type Spec = Value;

    fn pod_spec(&self) -> Option<&Value> {
        self.get("spec")
    }

    fn phase(&self) -> &str {
        text(&self["status"]["phase"])
    }

    fn node_name(&self) -> &str {
        text(&self["spec"]["nodeName"])
    }

    fn uses_host_network(&self) -> bool {
        self["spec"]["hostNetwork"] == true
    }

    fn ips(&self) -> Vec<IpAddr> {
        let status = &self["status"];
        let listed = items(&status["podIPs"]).iter().map(|it| text(&it["ip"]));
        distinct_ips(listed.chain(status["podIP"].as_str()))
    }

    fn claim_names(&self) -> impl Iterator<Item = Cow<'_, str>> {
        let pod = text(&self["metadata"]["name"]);
        items(&self["spec"]["volumes"]).iter().filter_map(|volume| {
            if volume["ephemeral"].is_object() {
                return Some(ephemeral_claim_name(pod, text(&volume["name"])).into());
            }
            volume["persistentVolumeClaim"]["claimName"]
                .as_str()
                .map(Cow::from)
        })
    }
}

impl PodFacts for Pod {
    type Spec = PodSpec;

    fn pod_spec(&self) -> Option<&PodSpec> {
        self.spec.as_ref()
    }

    fn phase(&self) -> &str {
        let phase = self.status.as_ref().and_then(|status| status.phase.as_deref());
        phase.unwrap_or_default()
    }

    fn node_name(&self) -> &str {
        let name = self.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        name.unwrap_or_default()
    }

    fn uses_host_network(&self) -> bool {
        self.spec.as_ref().and_then(|spec| spec.host_network) == Some(true)
    }

    fn ips(&self) -> Vec<IpAddr> {
        distinct_ips(self.status.iter().flat_map(|status| {
            let listed = status.pod_ips.iter().flatten().map(|it| it.ip.as_str());
            listed.chain(status.pod_ip.as_deref())
        }))
    }

    fn claim_names(&self) -> impl Iterator<Item = Cow<'_, str>> {
        let pod = self.metadata.name.as_deref().unwrap_or_default();
        let volumes = self.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes.filter_map(|volume| {
            if volume.ephemeral.is_some() {
                return Some(ephemeral_claim_name(pod, &volume.name).into());
            }
            Some(
                volume
                    .persistent_volume_claim
                    .as_ref()?
                    .claim_name
                    .as_str()
                    .into(),
            )
        })
    }
}

//! The [system pods](skiff_protocol::names::system_pod) of this node, which get no worker.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use skiff_objects::PodFacts as _;
use skiff_pod_spec::pod::{name, namespace, uid};
use skiff_protocol::names::system_pod::Part;
use tokio_util::sync::CancellationToken;

/// A pod that stands for a part of skiff.
#[derive(Clone, Debug)]
pub struct SystemPod {
    /// The part that the pod stands for.
    pub part: Part,
    /// Is cancelled when the pod is gone.
    pub gone: CancellationToken,
    namespace: String,
    name: String,
}

/// The system pods by their UIDs.
#[derive(Default)]
pub(crate) struct SystemPods(Mutex<BTreeMap<String, SystemPod>>);

impl SystemPods {
    /// Records a version of a pod, and returns whether it is a system pod.
    pub fn note(&self, pod: &Pod) -> bool {
        let images = pod
            .init_and_main_containers()
            .map(|container| container.image.as_deref().unwrap_or_default());
        let Some(part) = Part::from_images(namespace(pod), images) else {
            self.retain(|other| other != uid(pod));
            return false;
        };
        let new = || SystemPod {
            part,
            gone: CancellationToken::new(),
            namespace: namespace(pod).to_owned(),
            name: name(pod).to_owned(),
        };
        self.0.lock().entry(uid(pod).to_owned()).or_insert_with(new).part = part;
        true
    }

    /// Keeps the pods whose UID meets the condition.
    pub fn retain(&self, keep: impl Fn(&str) -> bool) {
        for (_, pod) in self.0.lock().extract_if(.., |uid, _| !keep(uid)) {
            pod.gone.cancel();
        }
    }

    pub fn find(&self, namespace: &str, name: &str) -> Option<SystemPod> {
        let pods = self.0.lock();
        pods.values()
            .find(|pod| pod.namespace == namespace && pod.name == name)
            .cloned()
    }
}

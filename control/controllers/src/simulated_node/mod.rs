//! A node for tests (`docs/guides/envtest.md`). It writes what an agent would write, but runs no container
//! and stores no volume.

mod status;

use std::{
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use serde_json::{Value, json};
use skiff_objects::PodFacts as _;
use skiff_protocol::names::local_volume::{FINALIZER, NODE_LABEL, VOLUME_DIR};

use crate::machinery::{self, Client, Key, Object, Outcome, Queue, Worker, client::conversion, listen};

const NAME: &str = "simulated";
/// The addresses of the node and its pods are in the range for benchmarks (RFC 2544), which is not routed on
/// the Internet.
const ADDRESS: &str = "198.19.0.1";
const POD_RANGE: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
/// The number of usable addresses in the pods' range, which is a /16.
const POD_ADDRESSES: u32 = 65_534;

/// The controller. A key with a namespace is a pod's, one with only a name is a volume's, and the empty key
/// is the node's.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    assigned_addresses: AtomicU32,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let caches = &self.client.caches;
        let all = || [vec![Key::new("", "")], caches.pods.keys(), caches.volumes.keys()].concat();
        let reconcile = |key: Key| async move {
            if key.name.is_empty() {
                self.register().await
            } else if key.namespace.is_empty() {
                self.reconcile_volume(&key).await
            } else {
                self.reconcile_pod(&key).await
            }
        };
        worker.process(&self.queue, 8, all, reconcile).await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = Arc::default();
        listen::related::<Node>(&client.caches, &queue, |_, _, _| vec![Key::new("", "")]);
        listen::own_keys::<Pod>(&client.caches, &queue);
        listen::own_keys::<PersistentVolume>(&client.caches, &queue);
        Self {
            client,
            queue,
            assigned_addresses: AtomicU32::new(0),
        }
    }

    async fn register(&self) -> Outcome {
        if self.client.caches.nodes.get("", NAME).is_none() {
            let node: Node = serde_json::from_value(self.node()).map_err(conversion::<Node>)?;
            self.client.create(&node).await?;
        }
        Ok(None)
    }

    fn node(&self) -> Value {
        let now = self.client.time();
        let resources =
            json!({"cpu": "1000", "memory": "10Ti", "ephemeral-storage": "100Ti", "pods": "10000"});
        let labels = json!({"kubernetes.io/hostname": NAME, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64"});
        json!({"metadata": {"name": NAME, "labels": labels, "annotations": {VOLUME_DIR: "/simulated"}},
            "spec": {"podCIDR": format!("{POD_RANGE}/16")},
            "status": {"capacity": resources, "allocatable": resources,
                "addresses": [{"type": "InternalIP", "address": ADDRESS}, {"type": "Hostname", "address": NAME}],
                "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady",
                    "lastHeartbeatTime": now, "lastTransitionTime": now}]}})
    }

    async fn reconcile_pod(&self, key: &Key) -> Outcome {
        let Some(pod) = self
            .client
            .caches
            .pods
            .get_key(key)
            .filter(|pod| pod.node_name() == NAME)
        else {
            return Ok(None);
        };
        let next_address = || {
            let offset = self.assigned_addresses.fetch_add(1, Ordering::Relaxed) % POD_ADDRESSES + 1;
            Ipv4Addr::from_bits(POD_RANGE.to_bits() + offset).to_string()
        };
        let new = status::plan(&pod, next_address, &self.client.time());
        self.client.patch_if_exists(&*pod, &new, "status").await?;
        if pod.is_terminating() && pod.metadata.deletion_grace_period_seconds != Some(0) {
            self.client.force_delete(&pod).await?;
        }
        Ok(None)
    }

    /// Releases a deleted volume of the default StorageClass, as an agent does once it has deleted the data.
    async fn reconcile_volume(&self, key: &Key) -> Outcome {
        if let Some(volume) = self.client.caches.volumes.get_key(key)
            && volume.is_terminating()
            && volume.labels().get(NODE_LABEL).is_some_and(|node| node == NAME)
        {
            let mut new = (*volume).clone();
            new.set_finalizer(FINALIZER, false);
            self.client.patch_if_exists(&*volume, &new, "").await?;
        }
        Ok(None)
    }
}

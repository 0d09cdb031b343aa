//! One hollow node: its registration, its heartbeats and the start of its watches.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use serde_json::{Value, json};
use skiff_node_client::endpoints::LARGE_CLUSTER;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use crate::{
    Fleet,
    client::Client,
    endpoints::{self, UsedServices},
    objects, pod, tunnel,
    volumes::Volumes,
    watch,
};

const NODES: &str = "/api/v1/nodes";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const LEASE_PERIOD: Duration = Duration::from_secs(10);
const STATUS_PERIOD: Duration = Duration::from_secs(300);
const START_EVENTS: [&str; 5] = [
    "Starting",
    "NodeHasSufficientMemory",
    "NodeHasNoDiskPressure",
    "NodeHasSufficientPID",
    "NodeReady",
];

/// A hollow node.
pub struct Node {
    index: u16,
    pub name: String,
    pub client: Client,
    pub fleet: Arc<Fleet>,
    pub volumes: Volumes,
    pub services: UsedServices,
}

impl Node {
    /// Sends nothing yet.
    pub fn new(index: u16, name: String, client: Client, fleet: Arc<Fleet>) -> Self {
        Self {
            index,
            name,
            client,
            fleet,
            volumes: Volumes::default(),
            services: UsedServices::default(),
        }
    }

    /// Returns an address on loopback, so that a server that connects to a node stays on this machine.
    pub fn address(&self) -> Ipv4Addr {
        let [high, low] = (self.index + 1).to_be_bytes();
        Ipv4Addr::new(127, 1, high, low)
    }

    /// Returns an address in 10.128.0.0/9 for the node's `serial`th pod.
    pub fn pod_address(&self, serial: usize) -> Ipv4Addr {
        let [high, low] = self.index.to_be_bytes();
        Ipv4Addr::new(10, 128 + high, low, 2 + (serial % 253) as u8)
    }

    /// Creates the Node and its Lease, reports it Ready, and starts its heartbeats.
    pub async fn register(self: &Arc<Self>) {
        let client = &self.client;
        let since = objects::now();
        let path = format!("{NODES}/{}", self.name);
        let lease = format!("{LEASES}/{}", self.name);
        let stored = loop {
            if let Some(stored) = client.get(&path).await {
                break stored;
            }
            if let Some(stored) = client.create(NODES, objects::node(self, &since)).await {
                break stored;
            }
        };
        let uid = serde_json::from_slice::<Value>(&stored).unwrap_or_default()["metadata"]["uid"].take();
        let about = json!({"apiVersion": "v1", "kind": "Node", "name": self.name, "uid": uid});
        if client.get(&lease).await.is_none() {
            let metadata = json!({"name": self.name, "ownerReferences": [about]});
            let spec = objects::lease_spec(self);
            let object = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": spec});
            client.create(LEASES, object).await;
        }
        client
            .patch_status(&path, objects::node_status_patch(self, &since))
            .await;
        client.merge(&path, objects::tunnel_patch(self)).await;
        for reason in START_EVENTS {
            self.event(
                &about,
                reason,
                &format!("Node {} status is now: {reason}", self.name),
            )
            .await;
        }
        self.fleet.stats.registered_nodes.add(1);

        let node = Arc::clone(self);
        tokio::spawn(async move {
            let mut renewals = ticks(LEASE_PERIOD);
            let mut reports = ticks(STATUS_PERIOD);
            loop {
                tokio::select! {
                    _ = renewals.tick() => node.client.merge(&lease, json!({"spec": objects::lease_spec(&node)})).await,
                    _ = reports.tick() => node.client.patch_status(&path, objects::node_status_patch(&node, &since)).await,
                };
            }
        });
    }

    /// Opens the tunnel and starts the watches. Returns when each has listed its objects.
    pub async fn start_watches(self: &Arc<Self>) {
        let options = &self.fleet.options;
        if !options.kubernetes {
            tunnel::start(Arc::clone(self)).await;
        }
        watch::start(self, watch::PODS, pod::Pods::new(Arc::clone(self))).await;
        let is_on_demand = !options.kubernetes && u32::from(options.nodes) >= LARGE_CLUSTER;
        for target in watch::DISCARDED {
            match target.name {
                name if options.without.iter().any(|left_out| left_out == name) => {}
                name if options.kubernetes && !watch::OF_KUBERNETES.contains(&name) => {}
                endpoints::NAME if is_on_demand => endpoints::start(Arc::clone(self)).await,
                _ => watch::start(self, target, watch::Discard).await,
            }
        }
        let node = Arc::clone(self);
        if options.kubernetes {
            tokio::spawn(async move { node.volumes.poll(&node.client).await });
        } else {
            tokio::spawn(async move { node.volumes.follow(&node.client).await });
        }
    }

    /// Creates a Normal event about the object that `about` refers to.
    pub async fn event(&self, about: &Value, reason: &str, message: &str) {
        let namespace = about["namespace"].as_str().unwrap_or("default");
        let path = format!("/api/v1/namespaces/{namespace}/events");
        self.client
            .create(&path, objects::event(self, about, reason, message))
            .await;
    }
}

/// Returns a timer with a random phase, as nodes have that were started at different times.
pub fn ticks(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval_at(Instant::now() + period.mul_f64(rand::random()), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

//! A node's pods: each starts at once, and runs until it is deleted.

use std::{
    collections::{HashMap, HashSet},
    net::Ipv4Addr,
    sync::Arc,
};

use anyhow::Result;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{json, value::RawValue};
use tokio::sync::watch;

use crate::{
    node::Node,
    objects::{self, Stage},
    watch::Consumer,
};

/// The fields of a Pod that decide which requests its node sends.
#[derive(Deserialize)]
pub struct Pod {
    pub metadata: Metadata,
    pub spec: Spec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Metadata {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    resource_version: String,
    #[serde(default)]
    annotations: Annotations,
    deletion_timestamp: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
struct Annotations {
    #[serde(default, rename = "hollow/calls")]
    calls: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Spec {
    pub containers: Vec<Container>,
    #[serde(default)]
    pub service_account_name: String,
    /// Parsed once, when the pod starts.
    pub volumes: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Container {
    pub name: String,
    pub image: String,
    pub volume_mounts: Option<Box<RawValue>>,
}

/// Consumes a node's pod watch, and runs one task for each pod.
pub struct Pods {
    node: Arc<Node>,
    /// By UID. The value becomes true when the pod is to terminate; dropping it ends the task.
    tasks: HashMap<String, watch::Sender<bool>>,
    /// UIDs on the pages of the current list.
    listed: HashSet<String>,
    started: usize,
}

impl Pods {
    /// Starts without pods.
    pub fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            tasks: HashMap::new(),
            listed: HashSet::new(),
            started: 0,
        }
    }

    fn apply(&mut self, pod: Pod) {
        let is_terminating = pod.metadata.deletion_timestamp.is_some();
        if let Some(task) = self.tasks.get(&pod.metadata.uid) {
            task.send_replace(is_terminating);
            return;
        }
        let (task, terminating) = watch::channel(is_terminating);
        self.tasks.insert(pod.metadata.uid.clone(), task);
        let address = self.node.pod_address(self.started);
        self.started += 1;
        self.node.fleet.stats.pods.add(1);
        tokio::spawn(run(Arc::clone(&self.node), pod, address, terminating));
    }

    fn retain(&mut self, keep: impl Fn(&String) -> bool) {
        let before = self.tasks.len();
        self.tasks.retain(|uid, _| keep(uid));
        self.node
            .fleet
            .stats
            .pods
            .add(self.tasks.len() as i64 - before as i64);
    }
}

impl Consumer for Pods {
    const PARSES: bool = true;

    fn page(&mut self, page: &[u8], is_last: bool) -> Result<()> {
        #[derive(Deserialize)]
        struct List {
            items: Vec<Pod>,
        }
        for pod in serde_json::from_slice::<List>(page)?.items {
            self.listed.insert(pod.metadata.uid.clone());
            self.apply(pod);
        }
        if is_last {
            let listed = std::mem::take(&mut self.listed);
            self.retain(|uid| listed.contains(uid));
        }
        Ok(())
    }

    fn event(&mut self, line: &[u8]) -> Result<()> {
        #[derive(Deserialize)]
        struct Event<'a> {
            r#type: &'a str,
            object: Pod,
        }
        // Both servers write the type first.
        if line.starts_with(br#"{"type":"BOOKMARK""#) {
            return Ok(());
        }
        let event: Event<'_> = serde_json::from_slice(line)?;
        if event.r#type == "DELETED" {
            self.retain(|uid| *uid != event.object.metadata.uid);
        } else {
            self.apply(event.object);
        }
        Ok(())
    }
}

async fn run(node: Arc<Node>, pod: Pod, address: Ipv4Addr, mut terminating: watch::Receiver<bool>) {
    let client = &node.client;
    let fleet = &node.fleet;
    let Metadata {
        name, namespace, uid, ..
    } = &pod.metadata;
    let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
    let since = objects::now();
    let status = |stage| objects::pod_status_patch(&node, &pod, address, &since, stage);
    let mut is_running = false;
    let start_and_wait = async {
        let permit = fleet.permits.acquire().await;
        let _mounts = Box::pin(node.volumes.set_up(client, &pod)).await;
        if !fleet.options.kubernetes {
            for container in &pod.spec.containers {
                Box::pin(client.get(&format!("/skiff/v1/images/names/{}", container.image))).await;
            }
        }
        for reason in ["Pulled", "Created", "Started"] {
            Box::pin(container_events(&node, &pod, reason)).await;
        }
        Box::pin(
            node.services
                .connect(&pod.metadata.annotations.calls, &fleet.stats),
        )
        .await;
        Box::pin(client.patch_status(&path, status(Stage::Running))).await;
        drop(permit);
        is_running = true;
        fleet.stats.running_pods.add(1);
        std::future::pending().await
    };
    let is_graceful = tokio::select! {
        biased;
        deleted = terminating.wait_for(|terminating| *terminating) => deleted.is_ok(),
        never = start_and_wait => never,
    };
    fleet.stats.running_pods.add(-i64::from(is_running));
    if is_graceful {
        let _permit = fleet.permits.acquire().await;
        if is_running {
            Box::pin(container_events(&node, &pod, "Killing")).await;
            Box::pin(client.patch_status(&path, status(Stage::Terminating))).await;
        }
        Box::pin(client.patch_status(&path, status(Stage::Exited))).await;
        Box::pin(client.delete(
            &path,
            json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}),
        ))
        .await;
    }
}

async fn container_events(node: &Node, pod: &Pod, reason: &str) {
    let Metadata {
        name, namespace, uid, ..
    } = &pod.metadata;
    for container in &pod.spec.containers {
        let about = json!({
            "apiVersion": "v1", "kind": "Pod", "name": name, "namespace": namespace, "uid": uid,
            "resourceVersion": pod.metadata.resource_version,
            "fieldPath": format!("spec.containers{{{}}}", container.name),
        });
        node.event(
            &about,
            reason,
            &format!("{reason} container with image {}", container.image),
        )
        .await;
    }
}

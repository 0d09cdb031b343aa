//! The attach/detach controller: keeps a VolumeAttachment for each CSI volume that the pods of a node need.
//! The driver's attacher acts on it.
//!
//! A node adds a volume to `volumesInUse`, and mounts it only if it then finds it in `volumesAttached`.
//! Before a detach, the controller takes the volume out of `volumesAttached`, at a resourceVersion at which
//! it is not in use. So one of the two always sees the other.
//!
//! Nodes are reconciled one at a time, so that no two take the same volume. A new leader only has to restart
//! the unmount timeouts. A VolumeAttachment that is not named `csi-DIGEST` is left alone.

mod demand;
mod events;
mod plan;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod},
    storage::v1::{CSIDriver, VolumeAttachment},
};
use parking_lot::Mutex;
use skiff_objects::{Conditions as _, PodFacts as _};
use tokio::time::Instant;

use super::{
    csi::{VolumeId, bound_volume, is_attachment_name},
    volume::matching,
};
use crate::{
    DeleteOptions,
    lifecycle::podgc::plan::has_out_of_service_taint,
    machinery::{
        self, Cached, Caches, Client, Error, Object, Outcome, Queue, Worker, client::api_error,
        podcontrol::api_message, resource_of,
    },
};
use demand::{Demand, Need, holds_volumes};
use plan::Deadlines;

/// How long the cache may lack a VolumeAttachment from a previous leader, or from a create that timed out.
const LATE_WRITE_WINDOW: Duration = Duration::from_secs(120);

/// A key of the queue.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Task {
    Node(String),
    /// Queues the waiting nodes. As a task it runs after the current reconcile, which may be about to add a
    /// waiting node.
    Wake,
}

impl machinery::queue::QueueKey for Task {
    fn tenant(&self) -> &str {
        ""
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Node(name) => name,
            Self::Wake => "waiting nodes",
        })
    }
}

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Task>>,
    /// Nodes that wait for a claim to be bound, or for another node to lose a volume.
    waiting: Mutex<BTreeSet<String>>,
    /// The unmount deadlines of each node.
    deadlines: Mutex<HashMap<String, Deadlines>>,
    /// The time of the controller's start, or of the last failed create. All other creates enter the cache at
    /// once.
    uncertain_since: Mutex<Instant>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let reconcile = |task| async move {
            if let Task::Node(name) = task {
                return self.reconcile(&name).await;
            }
            for name in std::mem::take(&mut *self.waiting.lock()) {
                self.queue.add(Task::Node(name));
            }
            Ok(None)
        };
        worker
            .process(&self.queue, 1, || all_tasks(&self.client.caches), reconcile)
            .await;
    }
}

fn all_tasks(caches: &Caches) -> Vec<Task> {
    let mut nodes = caches.attachments.nodes();
    if caches
        .volumes
        .all()
        .iter()
        .any(|volume| VolumeId::from_volume(volume).is_some())
    {
        nodes.extend(caches.pods.nodes());
    }
    nodes.into_iter().map(Task::Node).collect()
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let this = Self {
            client,
            queue: Arc::default(),
            waiting: Mutex::default(),
            deadlines: Mutex::default(),
            uncertain_since: Mutex::new(Instant::now()),
        };
        this.follow::<Pod>(|caches, old, new| {
            let [old, new] = [old, new].map(|pod| pod.filter(|pod| holds_volumes(pod)));
            if old.map(|pod| pod.uid()) == new.map(|pod| pod.uid()) {
                return Vec::new();
            }
            let task = |pod: &Arc<Pod>| {
                let mut demand = Demand::default();
                demand.add(caches, pod);
                (demand.has_unbound || !demand.needs.is_empty()).then(|| Task::Node(pod.node_name().into()))
            };
            old.into_iter().chain(new).filter_map(task).collect()
        });
        this.follow::<Node>(|caches, old, new| {
            let [before, after] = [old, new].map(|node| {
                node.map(|n| {
                    (
                        plan::attached(n),
                        plan::in_use(n),
                        n.is_ready(),
                        has_out_of_service_taint(n),
                    )
                })
            });
            match new.or(old) {
                _ if before == after => Vec::new(),
                Some(node) if has_attachments(caches, node.name()) => vec![Task::Node(node.name().into())],
                Some(_) if old.is_none() => vec![Task::Wake],
                _ => Vec::new(),
            }
        });
        this.follow::<VolumeAttachment>(|_, old, new| {
            let node = new
                .or(old)
                .map(|attachment| Task::Node(attachment.spec.node_name.clone()));
            node.into_iter()
                .chain(new.is_none().then_some(Task::Wake))
                .collect()
        });
        this.follow::<PersistentVolumeClaim>(|caches, old, new| {
            let [before, after] = [old, new].map(|claim| claim.map(|c| (c.uid(), matching::volume_name(c))));
            if before == after {
                return Vec::new();
            }
            let volume = new.and_then(|claim| VolumeId::from_volume(&*bound_volume(caches, claim)?));
            Vec::from_iter(volume.map(|_| Task::Wake))
        });
        this.follow::<PersistentVolume>(|_, old, new| {
            let changed = new.filter(|new| {
                VolumeId::from_volume(new).is_some() && old.is_none_or(|old| old.spec != new.spec)
            });
            Vec::from_iter(changed.map(|_| Task::Wake))
        });
        this.follow::<CSIDriver>(|caches, _, _| all_tasks(caches));
        this
    }

    fn follow<T: Cached>(&self, tasks: Listener<T>) {
        let queue = self.queue.clone();
        self.client.caches.listen::<T>(move |caches, old, new| {
            for task in tasks(caches, old, new) {
                queue.add(task);
            }
        });
    }

    async fn reconcile(&self, name: &str) -> Outcome {
        let client = &self.client;
        let caches = &*self.client.caches;
        let demand = Demand::for_node(caches, name);
        self.waiting.lock().remove(name);
        if demand.has_unbound {
            self.waiting.lock().insert(name.into());
        }
        if demand.needs.is_empty() && !has_attachments(caches, name) {
            self.deadlines.lock().remove(name);
            return Ok(None);
        }
        // The Node is read live, because a stale one could hide that a volume is mounted.
        let node = client.live::<Node>("", name).await?;
        let keys = caches.attachments.on_node(name);
        let mut attachments: Vec<_> = keys
            .iter()
            .filter_map(|key| caches.attachments.get_key(key))
            .collect();
        attachments.retain(|attachment| {
            is_attachment_name(attachment.name()) && !caches.attachments.is_deleting(attachment)
        });
        let now = Instant::now();
        let deadlines = self.deadlines.lock().remove(name).unwrap_or_default();
        let plan = plan::plan(node.as_deref(), &demand, &attachments, &deadlines, now);
        let mut delays: Vec<_> = plan.deadlines.values().map(|deadline| *deadline - now).collect();
        self.deadlines.lock().insert(name.into(), plan.deadlines);
        if let Some(node) = &node {
            client
                .patch(&**node, &plan::with_attached(node, &plan.reported), "status")
                .await?;
        }

        // A refused write must not hold up the node's other volumes.
        let mut result = Ok(());
        for (attachment, is_forced) in plan.detach {
            if is_forced {
                let volume = attachment.spec.source.persistent_volume_name.as_deref();
                tracing::warn!(volume, "detaching a volume that its node has not unmounted");
            }
            result = result.and(client.delete(attachment, DeleteOptions::default()).await);
        }
        for (attachment, need) in &demand.needs {
            let Some(node) = &node else {
                self.waiting.lock().insert(name.into());
                break;
            };
            if plan.reported.contains(&need.id) {
                events::announce(client, need, node);
                continue;
            }
            delays.push(Duration::from_secs(events::ATTACH_TIMEOUT_SECONDS.into()));
            match caches.attachments.get("", attachment) {
                Some(attachment) => events::explain_delay(client, need, &attachment),
                None => result = result.and(self.attach(need, name).await),
            }
        }
        result.map(|()| delays.into_iter().min())
    }

    /// Creates the VolumeAttachment, unless the volume is exclusive and has one, in any state, on another
    /// node.
    async fn attach(&self, need: &Need, node: &str) -> Result<(), Error> {
        if need.is_exclusive() {
            let cache = &self.client.caches.attachments;
            let has_it =
                |other: &String| other != node && cache.get("", &need.id.attachment_name(other)).is_some();
            if let Some(other) = cache.nodes().into_iter().find(has_it) {
                self.waiting.lock().insert(node.into());
                events::explain_conflict(&self.client, need, &other);
                return Ok(());
            }
        }
        if need.is_exclusive() && self.uncertain_since.lock().elapsed() < LATE_WRITE_WINDOW {
            let resource = resource_of::<VolumeAttachment>();
            let live = self.client.api.list(resource, "").await;
            for other in live.map_err(api_error("list", resource, "", ""))? {
                if other["metadata"]["name"]
                    == need
                        .id
                        .attachment_name(other["spec"]["nodeName"].as_str().unwrap_or_default())
                {
                    return Err(Error::Wait("the cache lacks a VolumeAttachment"));
                }
            }
        }
        let mut attachment = VolumeAttachment::default();
        attachment.metadata.name = Some(need.id.attachment_name(node));
        attachment.spec.attacher.clone_from(&need.id.driver);
        attachment.spec.node_name = node.into();
        attachment.spec.source.persistent_volume_name = Some(need.volume.name().into());
        if let Err(error) = self.client.create(&attachment).await {
            *self.uncertain_since.lock() = Instant::now();
            events::report_failure(&self.client, need, &api_message(&error));
            return Err(error);
        }
        Ok(())
    }
}

/// Maps an object before and after a change to tasks.
type Listener<T> = fn(&Caches, Option<&Arc<T>>, Option<&Arc<T>>) -> Vec<Task>;

/// Whether a node has VolumeAttachments, or its status lists attached volumes.
fn has_attachments(caches: &Caches, node: &str) -> bool {
    !caches.attachments.on_node(node).is_empty()
        || caches
            .nodes
            .get("", node)
            .is_some_and(|node| !plan::attached(&node).is_empty())
}

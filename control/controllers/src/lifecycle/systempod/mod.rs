//! Keeps the [system pods](skiff_protocol::names::system_pod) of a kind cluster: creates the mirror pods of
//! each control plane, and writes the status of all. The leader does this and not the nodes, because a node
//! may not create pods, and does not know whether the server beside it still takes part.

mod plan;

use std::{sync::Arc, time::Duration};

use ipnet::Ipv4Net;
use k8s_openapi::api::core::v1::{Endpoints, Node, Pod};
use skiff_objects::PodFacts as _;
use skiff_protocol::names::{node::SERVER, system_pod::Part};

use crate::{
    Pool,
    machinery::{self, Caches, Client, Key, Object, Outcome, Queue, Worker, client::conversion, listen},
};

/// How often a silent server is checked. It may be back before its silence has changed any object.
const RECHECK: Duration = Duration::from_secs(2);

/// Tells whether the leader hears from the member with an ID.
#[derive(Clone)]
pub struct Liveness(pub Arc<dyn Fn(u64) -> bool + Send + Sync>);

/// The controller. Its keys are those of pods, which need not exist.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    servers: Liveness,
    /// The range of the nodes' real addresses, if the Nodes publish others.
    real_range: Option<Ipv4Net>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || keys_of_all_nodes(&self.client.caches);
        worker
            .process(&self.queue, 8, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client, servers: Liveness, pool: Option<&Pool>) -> Self {
        let queue = Arc::default();
        listen::related::<Pod>(&client.caches, &queue, |_, old, new| {
            let system = old.into_iter().chain(new).filter(|pod| part_of(pod).is_some());
            system.map(Object::key).collect()
        });
        listen::related::<Node>(&client.caches, &queue, |caches, _, new| match new {
            Some(node) => keys_of_node(caches, node),
            None => Vec::new(),
        });
        // The leader publishes the servers that it hears from as the endpoints of this Service.
        listen::related::<Endpoints>(&client.caches, &queue, |caches, _, new| match new {
            Some(new) if (new.namespace(), new.name()) == ("default", "kubernetes") => {
                keys_of_all_nodes(caches)
            }
            _ => Vec::new(),
        });
        Self {
            client,
            queue,
            servers,
            real_range: pool.and_then(Pool::network).map(|network| network.nodes),
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let caches = &self.client.caches;
        let Some(pod) = caches.pods.get_key(&key) else {
            return self.create_mirror(&key).await;
        };
        let (Some(part), Some(node)) = (part_of(&pod), caches.nodes.get("", pod.node_name())) else {
            return Ok(None);
        };
        if pod.is_terminating() {
            if pod.metadata.deletion_grace_period_seconds != Some(0) {
                self.client.force_delete(&pod).await?;
            }
            return Ok(None);
        }
        let is_server_down = part.is_of_server() && !server_of(&node).is_some_and(&*self.servers.0);
        let new = plan::with_status(&pod, &node, self.real_range, is_server_down, &self.client.time());
        self.client.patch_if_exists(&*pod, &new, "status").await?;
        Ok(is_server_down.then_some(RECHECK))
    }

    /// Creates the mirror pod with this key, if a control plane should have it.
    async fn create_mirror(&self, key: &Key) -> Outcome {
        for part in Part::OF_SERVER {
            if key.namespace == part.namespace()
                && let Some(name) = key.name.strip_prefix(&plan::mirror_name(part, ""))
                && let Some(node) = self.client.caches.nodes.get("", name)
                && server_of(&node).is_some()
                && !node.is_terminating()
            {
                let pod: Pod =
                    serde_json::from_value(plan::mirror(part, &node)).map_err(conversion::<Pod>)?;
                match self.client.create(&pod).await {
                    Err(error) if !error.is_already_exists() => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(None)
    }
}

fn part_of(pod: &Pod) -> Option<Part> {
    let images = pod
        .init_and_main_containers()
        .map(|container| container.image.as_deref().unwrap_or_default());
    Part::from_images(pod.namespace(), images)
}

/// Returns the member ID of the server beside a node.
fn server_of(node: &Node) -> Option<u64> {
    node.annotations().get(SERVER)?.parse().ok()
}

/// Returns the keys of a node's mirror pods, and of its other pods in the namespaces of system pods.
fn keys_of_node(caches: &Caches, node: &Node) -> Vec<Key> {
    let mirrors =
        Part::OF_SERVER.map(|part| Key::new(part.namespace(), plan::mirror_name(part, node.name())));
    let mut bound = caches.pods.on_node(node.name());
    bound.retain(|key| {
        Part::OF_AGENT
            .iter()
            .any(|part| part.namespace() == key.namespace)
    });
    bound.iter().map(|key| Key::clone(key)).chain(mirrors).collect()
}

fn keys_of_all_nodes(caches: &Caches) -> Vec<Key> {
    let nodes = caches.nodes.all();
    nodes.iter().flat_map(|node| keys_of_node(caches, node)).collect()
}

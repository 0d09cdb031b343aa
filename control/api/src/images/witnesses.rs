//! Confirms the digest that a node reports for a registry's tag. A witness is a node that the server asks to
//! resolve the tag again.
//!
//! A node that could record a tag would run its own code in other nodes' pods, with their Secrets. So neither
//! a report nor `status.images` is enough. After a failed confirmation the old digest stays, and the next
//! pull tries again.
//!
//! A node beside a server already has the store and the cluster's keys, so it gains nothing as a witness, and
//! gets the pod's pull secrets. It resolves in the server's place because only agents know mirrors, insecure
//! registries and certificates. The node of a removed server counts as a worker.
//!
//! If no such node is ready, the oldest workers must agree. Any two nodes would not do, because one machine
//! with a join token can be two nodes. A worker never gets another pod's Secrets, so the tags of images that
//! need a pull secret are then not recorded.

use std::{sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures::future::join_all;
use http::Method;
use serde_json::Value;
use skiff_objects::{Conditions as _, PodFacts as _, containers};
use skiff_protocol::{
    image::{PullReport, ResolvedTag, TagQuery, is_digest},
    names::node::{CONTROL_PLANE, SERVER},
};
use skiff_resources::value::list;
use skiff_store::Members;

use super::{
    ImageService,
    holders::{self, Link},
};
use crate::{response::Body, status::Status, storage::meta};

/// The number of witnesses that are asked.
const WITNESSES: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(25);

/// The nodes whose word confirms a tag.
#[derive(Debug, PartialEq)]
enum Witnesses {
    /// The reporting node is beside a server.
    Reporter,
    /// The first answer of these nodes, which are beside servers, counts.
    BesideServers(Vec<String>),
    /// All these nodes must agree with the reporting one.
    Workers(Vec<String>),
}

/// Whether a node shares a current server's data directory, and so can read the store and the cluster's keys.
/// A node cannot give itself the label or the annotation.
fn is_beside_server(node: &Value, members: &Members) -> bool {
    let metadata = &node["metadata"];
    let is_named = |member: u64| metadata["annotations"][SERVER].as_str() == Some(&member.to_string());
    metadata["labels"][CONTROL_PLANE].is_string() && members.all().any(is_named)
}

/// Chooses the witnesses of a report. The oldest workers are chosen, so that nodes that join later cannot
/// confirm each other.
fn choose(reporter: &str, mut nodes: Vec<Arc<Value>>, members: &Members) -> Witnesses {
    if nodes
        .iter()
        .any(|node| meta::name(node) == reporter && is_beside_server(node, members))
    {
        return Witnesses::Reporter;
    }
    nodes.retain(|node| meta::name(node) != reporter && node.is_ready());
    nodes.sort_by_cached_key(|node| meta::text(node, "metadata.creationTimestamp").to_owned());
    let (trusted, workers): (Vec<_>, Vec<_>) = nodes
        .into_iter()
        .partition(|node| is_beside_server(node, members));
    let first = |nodes: &[Arc<Value>]| -> Vec<String> {
        let names = nodes.iter().map(|node| meta::name(node).to_owned());
        names.take(WITNESSES).collect()
    };
    if trusted.is_empty() {
        Witnesses::Workers(first(&workers))
    } else {
        Witnesses::BesideServers(first(&trusted))
    }
}

/// Returns the pod of a report. It must be on the reporting node and use the image, so that a node cannot
/// direct witnesses elsewhere.
pub(super) fn pod_of(service: &ImageService, node: &str, report: &PullReport) -> Result<Arc<Value>, Status> {
    let pod = service.storage.peek("", "pods", &report.namespace, &report.pod);
    let is_fit = |pod: &Arc<Value>| {
        let spec = &pod["spec"];
        let containers = containers::LISTS.into_iter().flat_map(|field| list(spec, field));
        let volumes = list(spec, "volumes").iter();
        let mut images = containers
            .map(|container| &container["image"])
            .chain(volumes.map(|volume| &volume["image"]["reference"]));
        pod.node_name() == node && images.any(|image| *image == report.image)
    };
    pod.filter(is_fit)
        .ok_or_else(|| Status::denied("the node has no such pod with this image"))
}

/// Returns the digest to record for the tag that `node` has resolved to `digest`, if there is one.
pub(super) async fn confirm(
    service: &ImageService,
    node: &str,
    pod: &Value,
    report: &PullReport,
    digest: &str,
) -> Result<Option<String>, Status> {
    let query = |logins| TagQuery {
        namespace: report.namespace.clone(),
        image: report.image.clone(),
        logins,
    };
    let members = service.storage.store().members().borrow().clone();
    match choose(node, holders::nodes(service)?, &members) {
        Witnesses::Reporter => Ok(Some(digest.to_owned())),
        Witnesses::BesideServers(witnesses) => {
            let query = query(logins(service, pod));
            for witness in &witnesses {
                if let Some(digest) = ask(service, witness, node, &query, &report.name).await {
                    return Ok(Some(digest));
                }
            }
            Ok(None)
        }
        Witnesses::Workers(witnesses) => {
            // A worker may not read the Secrets of another node's pod.
            let query = query(Vec::new());
            let asks = witnesses
                .iter()
                .map(|witness| ask(service, witness, node, &query, &report.name));
            let answers = join_all(asks.collect::<Vec<_>>()).await;
            let agrees = |answer: &Option<String>| answer.as_deref() == Some(digest);
            let is_confirmed = !answers.is_empty() && answers.iter().all(agrees);
            Ok(is_confirmed.then(|| digest.to_owned()))
        }
    }
}

/// Returns the Docker configs in the pull secrets of a pod.
fn logins(service: &ImageService, pod: &Value) -> Vec<String> {
    // Without the login of an unreadable Secret, the witness can only fail to confirm the tag.
    let config = |reference: &Value| {
        let name = reference["name"].as_str()?;
        let secret = service.storage.peek("", "secrets", meta::namespace(pod), name)?;
        let data = &secret["data"];
        let encoded = data[".dockerconfigjson"]
            .as_str()
            .or(data[".dockercfg"].as_str())?;
        String::from_utf8(STANDARD.decode(encoded).ok()?).ok()
    };
    list(&pod["spec"], "imagePullSecrets")
        .iter()
        .filter_map(config)
        .collect()
}

/// Asks a witness for the digest of the tag `name`, on a stream from the reporting node's share.
async fn ask(
    service: &ImageService,
    witness: &str,
    reporter: &str,
    query: &TagQuery,
    name: &str,
) -> Option<String> {
    let asked = async {
        let body = Body::full(serde_json::to_vec(query).map_err(Status::internal)?);
        let mut link = Link::open(service, witness, &format!("system:node:{reporter}")).await?;
        link.call::<ResolvedTag>(Method::POST, "/images/resolve", body)
            .await
    };
    let resolved = tokio::time::timeout(TIMEOUT, asked).await.ok()?;
    let resolved =
        resolved.inspect_err(|error| tracing::debug!(%error, name, "a witness did not resolve a tag"));
    // Only the witness can tell whether the pod's spelling of the image has this full name.
    let resolved = resolved
        .ok()
        .filter(|tag| tag.name == name && is_digest(&tag.digest));
    resolved.map(|tag| tag.digest)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds nodes, oldest first, whose names say what they have.
    fn nodes(names: &[&str]) -> Vec<Arc<Value>> {
        let node = |(age, name): (usize, &&str)| {
            let has = |word| name.contains(word).then_some("");
            let member = if name.contains("removed") { "2" } else { "1" };
            Arc::new(json!({
                "metadata": {
                    "name": name, "creationTimestamp": format!("202{age}-01-01T00:00:00Z"),
                    "labels": {CONTROL_PLANE: has("server").or(has("labelled"))},
                    "annotations": {SERVER: has("server").or(has("annotated")).map(|_| member)},
                },
                "status": {"conditions": [{"type": "Ready", "status": has("down").map_or("True", |_| "Unknown")}]},
            }))
        };
        names.iter().enumerate().map(node).rev().collect()
    }

    #[test]
    fn only_a_node_beside_a_server_is_its_own_witness() {
        let names = |names: &[&str]| Vec::from_iter(names.iter().map(|name| name.to_string()));
        let members = Members {
            voters: vec![1],
            learners: Vec::new(),
        };
        let choose = |reporter: &str, nodes| choose(reporter, nodes, &members);
        let all = [
            "a",
            "annotated",
            "labelled",
            "server-removed",
            "server-down",
            "server",
        ];
        assert_eq!(choose("server", nodes(&all)), Witnesses::Reporter);
        for reporter in ["a", "annotated", "labelled", "server-removed", "unknown"] {
            assert_eq!(
                choose(reporter, nodes(&all)),
                Witnesses::BesideServers(names(&["server"]))
            );
        }
        let workers = ["down", "c", "b", "a", "new"];
        assert_eq!(
            choose("new", nodes(&workers)),
            Witnesses::Workers(names(&["c", "b"]))
        );
        assert_eq!(
            choose("c", nodes(&workers)),
            Witnesses::Workers(names(&["b", "a"]))
        );
        assert_eq!(choose("a", nodes(&["a", "down"])), Witnesses::Workers(Vec::new()));
    }
}

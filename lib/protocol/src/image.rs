//! The messages about cluster images between servers, agents and commands. `control/api/src/images` answers
//! the requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

/// The API group in RBAC rules.
pub const GROUP: &str = "skiff.dev";
/// The resource in RBAC rules. Its names are repositories.
pub const RESOURCE: &str = "images";
/// The root of the servers' image API.
pub const IMAGES: &str = "/skiff/v1/images";
/// The root of the distribution API for commands. Unlike under `/v2`, the name of a repository starts with
/// its registry.
pub const REGISTRY: &str = "/skiff/v1/registry";
/// The response header of a manifest push that lists the nodes with a copy, separated by commas.
pub const NODES_HEADER: &str = "skiff-nodes";
/// The media type of an OCI manifest.
pub const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
/// The media type of an OCI index.
pub const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";

/// Whether the text is a SHA-256 digest, the only kind that cluster images have.
pub fn is_digest(text: &str) -> bool {
    let hex = text.strip_prefix("sha256:").unwrap_or_default();
    hex.len() == 64 && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The header in which a server tells a node which tenant's share an upload uses.
pub const TENANT_HEADER: &str = "skiff-tenant";

/// Whether the text may name an upload, a pin or a cached blob. Such a name is safe in a path and in a URL.
pub fn is_id(text: &str) -> bool {
    (1..=160).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
}

/// Returns the repository of `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
pub fn repository(name: &str) -> &str {
    let parts = name.split_once('@').or(name.rsplit_once(':'));
    parts.map_or(name, |(repository, _)| repository)
}

/// A manifest, config or layer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Blob {
    /// The digest, as `sha256:…`.
    pub digest: String,
    /// In bytes.
    pub size: u64,
}

/// The result of looking up an image name in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Resolution {
    /// The cluster has no such image.
    Unknown,
    /// A user has removed the name.
    Removed,
    /// The name belongs to a cluster image.
    Found {
        /// See [`Listed::id`].
        id: String,
        /// The digest of the image's manifest or index.
        digest: String,
        /// The nodes that hold the image, in the order to try them.
        nodes: Vec<String>,
        /// The time since the name was set. This is a duration and not a timestamp, because clocks differ.
        age: Duration,
    },
}

/// The source from which a node pulls a blob of a registry's image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Turn {
    /// The node pulls from the registry, and no peer will ask it for the blob.
    Alone,
    /// The node pulls from the registry on behalf of all nodes.
    First,
    /// The node pulls from a peer, which may still be receiving the blob.
    After {
        /// The name of the peer.
        node: String,
        /// The number of nodes between that peer and the registry.
        depth: u32,
    },
}

/// The most fingerprints of credentials in one list.
pub const MAX_FINGERPRINTS: usize = 64;

/// The answers of a registry and its mirrors to one pull. Credentials are given by their fingerprints, which
/// look like digests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Access {
    /// The digests that lead to the image's manifest, outermost first; empty if the pull has failed.
    pub digests: Vec<String>,
    /// The credentials with which the image was served; `None` if it came from peers.
    pub granted: Option<String>,
    /// The credentials that got 401 or 403.
    pub denied: Vec<String>,
    /// The credentials that got 404.
    pub not_found: Vec<String>,
}

/// Tells a server about a node's pull from a registry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PullReport {
    /// The namespace of the pod.
    pub namespace: String,
    /// The name of the pod.
    pub pod: String,
    /// The image as the pod names it.
    pub image: String,
    /// The image's full name.
    pub name: String,
    /// The result.
    pub access: Access,
}

/// Asks a server for the image that a name led to before its registry went down.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Recall {
    /// The image's full name.
    pub name: String,
    /// The credentials of the pod and of its node; see [`Access`].
    pub fingerprints: Vec<String>,
}

/// The answer to a [`Recall`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Recalled {
    /// The digest of the image's manifest or index.
    pub digest: String,
    /// The nodes that have pulled the image, in the order to try them.
    pub nodes: Vec<String>,
}

/// Asks a node to resolve a tag at its registry. The type has no `Debug`, because it holds passwords.
#[derive(Clone, Serialize, Deserialize)]
pub struct TagQuery {
    /// The namespace in whose share the work counts.
    pub namespace: String,
    /// The image as a pod names it.
    pub image: String,
    /// The Docker configs of the pod's pull secrets.
    pub logins: Vec<String>,
}

/// The answer to a [`TagQuery`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResolvedTag {
    /// The image's full name.
    pub name: String,
    /// The digest of the image's manifest or index.
    pub digest: String,
}

/// Asks a node to keep blobs until the pin is deleted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pin {
    /// All blobs of an image.
    pub blobs: Vec<Blob>,
    /// The nodes to copy missing blobs from.
    pub sources: Vec<String>,
}

/// Asks a node to remove the images that it does not need.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Prune {
    /// Whether images that were pulled from a registry are removed too.
    pub all: bool,
    /// The pins of all cluster images.
    pub pins: BTreeSet<String>,
}

/// The result of pruning.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Pruned {
    /// The IDs of the removed images.
    pub images: BTreeSet<String>,
    /// The disk space that was freed.
    pub bytes: u64,
    /// One line for each node that was not pruned.
    pub failures: Vec<String>,
}

/// An entry of the list of cluster images.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Listed {
    /// The digest of the image's config; for an index, that of the first platform.
    pub id: String,
    /// The digest of the image's manifest or index.
    pub digest: String,
    /// The image's tags or, if it has none, its names with a digest.
    pub names: Vec<String>,
    /// Whether the image has lost its last tag.
    pub is_dangling: bool,
    /// The total size of the image's blobs, in bytes.
    pub size: u64,
    /// The ready nodes that hold the image.
    pub nodes: Vec<String>,
    /// Whether the image has fewer copies than the cluster's size allows.
    pub is_at_risk: bool,
}

/// Asks a server about the images in a node's store, before the node deletes any. An image is given by its ID
/// and by the digests of its manifests.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct UsageQuery {
    /// All images in the store.
    pub digests: BTreeSet<String>,
    /// The part of `digests` that the server searches its objects for.
    pub searched: BTreeSet<String>,
    /// The tags that the store has copied from the cluster.
    pub tags: BTreeSet<String>,
}

/// The answer to a [`UsageQuery`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// The searched digests that a pod, a workload or a custom resource names.
    pub named: BTreeSet<String>,
    /// The cluster images whose blobs a holder has just confirmed.
    pub held: BTreeSet<String>,
    /// The cluster images that are still needed, and that no holder has confirmed.
    pub lost: BTreeSet<String>,
    /// The digest of each tag, or `None` if it was removed. A tag is absent if the cluster does not know it,
    /// or cannot deliver its image.
    pub tags: BTreeMap<String, Option<String>>,
}

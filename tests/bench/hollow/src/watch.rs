//! The agent's watches: list in pages, then watch, and list again only when the resource version has expired.
//!
//! Only pods are parsed. Of the other watches, each chunk is searched from its end for a resource version and
//! dropped.

use std::sync::{Arc, LazyLock};

use anyhow::{Context as _, Result};
use http_body_util::BodyExt as _;
use memchr::memmem::{self, FinderRev};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use crate::{client::RETRY_BACKOFF, node::Node};

/// A watched collection.
#[derive(Clone, Copy)]
pub struct Target {
    /// Its name in `--without` and in the statistics.
    pub name: &'static str,
    /// Path and selectors, ready for more parameters. `NODE` stands for the node's name.
    url: &'static str,
}

const fn target(name: &'static str, url: &'static str) -> Target {
    Target { name, url }
}

/// The node's pods.
pub const PODS: Target = target("pods", "/api/v1/pods?fieldSelector=spec.nodeName%3DNODE&");

/// The watches whose events make the agent send no request.
pub const DISCARDED: [Target; 9] = [
    target("own-node", "/api/v1/nodes?fieldSelector=metadata.name%3DNODE&"),
    target("nodes", "/api/v1/nodes?"),
    target("services", "/api/v1/services?"),
    target(
        crate::endpoints::NAME,
        "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io%2Fservice-name&",
    ),
    target(
        "servers",
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices?labelSelector=kubernetes.io%2Fservice-name%3Dkubernetes&",
    ),
    target(
        "custom-dns",
        "/api/v1/namespaces/kube-system/configmaps?fieldSelector=metadata.name%3Dcoredns-custom&",
    ),
    target("ingresses", "/apis/networking.k8s.io/v1/ingresses?"),
    target("networkpolicies", "/apis/networking.k8s.io/v1/networkpolicies?"),
    target(
        "persistentvolumes",
        "/api/v1/persistentvolumes?labelSelector=skiff.dev%2Fnode%3DNODE&",
    ),
];

/// Returns the name of the watch that a list or watch request belongs to.
pub fn name_of(uri: &hyper::Uri) -> Option<&'static str> {
    if uri.path() == "/skiff/v1/endpoints" {
        return Some(crate::endpoints::NAME);
    }
    let url = uri.path_and_query()?.as_str();
    let is_requested = |target: &&Target| url.starts_with(target.url.trim_end_matches("NODE&"));
    Some(DISCARDED.iter().chain([&PODS]).find(is_requested)?.name)
}

/// The watches that the kubelet and kube-proxy have too.
pub const OF_KUBERNETES: [&str; 3] = ["own-node", "services", crate::endpoints::NAME];

/// Enough of a list for its metadata, which both servers write before the items.
const LIST_HEAD: usize = 2048;
/// Enough of a chunk's end for an ERROR event, which is always the last one.
const ERROR_TAIL: usize = 512;

static VERSION: LazyLock<FinderRev<'_>> = LazyLock::new(|| FinderRev::new(br#""resourceVersion":""#));
static ERROR: LazyLock<memmem::Finder<'_>> = LazyLock::new(|| memmem::Finder::new(br#"{"type":"ERROR""#));

/// Receives the objects of a watch.
pub trait Consumer: Send + 'static {
    /// Whether the methods are to be called.
    const PARSES: bool;

    /// Takes one page of a list.
    fn page(&mut self, _page: &[u8], _is_last: bool) -> Result<()> {
        Ok(())
    }

    /// Takes one event that is not an ERROR.
    fn event(&mut self, _line: &[u8]) -> Result<()> {
        Ok(())
    }
}

/// Ignores all objects.
pub struct Discard;

impl Consumer for Discard {
    const PARSES: bool = false;
}

/// Lists `target`, and leaves a task that watches it.
pub async fn start<C: Consumer>(node: &Arc<Node>, target: Target, consumer: C) {
    let mut watcher = Watcher {
        url: target.url.replace("NODE", &node.name),
        node: Arc::clone(node),
        consumer,
        version: None,
    };
    while watcher.version.is_none() {
        watcher.step().await;
    }
    let runtime = if C::PARSES {
        tokio::runtime::Handle::current()
    } else {
        node.fleet.discarding.clone()
    };
    runtime.spawn(async move {
        loop {
            watcher.step().await;
            watcher
                .node
                .fleet
                .stats
                .relists
                .add(watcher.version.is_none().into());
        }
    });
}

struct Watcher<C> {
    node: Arc<Node>,
    url: String,
    consumer: C,
    /// Where the next watch starts; `None` if a list is needed.
    version: Option<u64>,
}

impl<C: Consumer> Watcher<C> {
    /// Completes one list or one watch.
    async fn step(&mut self) {
        let mut backoff = RETRY_BACKOFF;
        loop {
            let outcome = match self.version {
                None => self.list().await,
                Some(version) => self.watch(version).await,
            };
            let Err(error) = outcome else { return };
            self.node.fleet.stats.error(&self.url, &error);
            tokio::time::sleep(backoff.next_jittered()).await;
        }
    }

    async fn list(&mut self) -> Result<()> {
        let mut next = String::new();
        loop {
            let body = self
                .node
                .client
                .stream(&format!("{}limit=500{next}", self.url))
                .await?;
            let mut body = body.context("the list has expired, or the resource does not exist")?;
            let mut page = Vec::new();
            while let Some(frame) = body.frame().await {
                let chunk = frame?.into_data().unwrap_or_default();
                if C::PARSES || page.len() < LIST_HEAD {
                    page.extend_from_slice(&chunk);
                }
            }
            let metadata = list_metadata(&page)?;
            self.consumer.page(&page, metadata.r#continue.is_empty())?;
            if metadata.r#continue.is_empty() {
                self.version = Some(metadata.resource_version.parse()?);
                return Ok(());
            }
            next = format!(
                "&continue={}",
                utf8_percent_encode(&metadata.r#continue, NON_ALPHANUMERIC)
            );
        }
    }

    async fn watch(&mut self, version: u64) -> Result<()> {
        let timeout = rand::random_range(240..295);
        let query =
            format!("watch=true&allowWatchBookmarks=true&timeoutSeconds={timeout}&resourceVersion={version}");
        let Some(mut body) = self.node.client.stream(&format!("{}{query}", self.url)).await? else {
            self.version = None;
            return Ok(());
        };
        let mut partial = Vec::new();
        while let Some(frame) = body.frame().await {
            let chunk = frame?.into_data().unwrap_or_default();
            if C::PARSES {
                partial.extend_from_slice(&chunk);
                let rest = partial.split_off(memchr::memrchr(b'\n', &partial).map_or(0, |end| end + 1));
                for line in std::mem::replace(&mut partial, rest).split_inclusive(|byte| *byte == b'\n') {
                    if !ends_in_error(line) {
                        self.consumer.event(line)?;
                    }
                    self.advance(line);
                }
            } else {
                self.advance(&chunk);
            }
        }
        Ok(())
    }

    fn advance(&mut self, events: &[u8]) {
        if ends_in_error(events) {
            self.version = None;
        } else if let Some(version) = last_version(events) {
            self.version = self.version.map(|known| known.max(version));
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListMetadata {
    resource_version: String,
    #[serde(default)]
    r#continue: String,
}

/// Parses the metadata of a list from its first bytes.
fn list_metadata(head: &[u8]) -> Result<ListMetadata> {
    const KEY: &[u8] = br#""metadata":"#;
    let start = memmem::find(head, KEY).context("the list does not start with its metadata")? + KEY.len();
    Ok(ListMetadata::deserialize(
        &mut serde_json::Deserializer::from_slice(&head[start..]),
    )?)
}

fn ends_in_error(events: &[u8]) -> bool {
    ERROR
        .find(&events[events.len().saturating_sub(ERROR_TAIL)..])
        .is_some()
}

/// Returns the last resource version in `events`, unless the chunk ends inside it.
pub fn last_version(events: &[u8]) -> Option<u64> {
    let digits = &events[VERSION.rfind(events)? + VERSION.needle().len()..];
    str::from_utf8(&digits[..memchr::memchr(b'"', digits)?])
        .ok()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_yields_its_last_complete_version() {
        let events = br#"{"metadata":{"resourceVersion":"7"}}{"metadata":{"resourceVersion":"123"}}"#;
        assert_eq!(last_version(events), Some(123));
        assert_eq!(last_version(&events[..events.len() - 4]), None);
        assert_eq!(last_version(&events[..40]), Some(7));
    }

    #[test]
    fn list_metadata_is_read_from_a_truncated_page() {
        let head =
            br#"{"kind":"NodeList","metadata":{"resourceVersion":"9","continue":"abc"},"items":[{"met"#;
        let metadata = list_metadata(head).expect("metadata");
        assert_eq!((&*metadata.resource_version, &*metadata.r#continue), ("9", "abc"));
    }
}

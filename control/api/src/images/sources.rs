//! Decides which node downloads a blob from its registry, and from which peer each other node reads it.
//!
//! Each node resolves the tag at the registry itself, and then enlists here for each blob. A cached blob's
//! name includes its repository. Otherwise a tenant's own registry could list a private layer's digest, and a
//! peer would deliver it.
//!
//! A compromised node that knows the repository and a manifest's digest can read that image. It can also
//! delay the nodes that read from it, or fill their disks until the digest fails.

use serde::{Deserialize, Serialize};
use skiff_protocol::image::Turn;
use skiff_tasks::retention;

use super::{
    ImageService,
    catalog::{self, Record},
    holders,
};
use crate::{keyspace, status::Status};

/// The most nodes that are recorded for a blob. Later nodes cost no write.
const MAX_NODES: usize = 31;
/// The most blobs that are recorded. At the limit the oldest records are deleted, and their blobs are
/// downloaded once more.
const MAX_BLOBS: usize = 4096;

/// The nodes that have a blob or are receiving it, in the order of their requests, as a binary tree below the
/// first. A node reads only from an earlier one, so no two wait for each other.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Sources(Vec<String>);

impl Record for Sources {
    const PREFIX: &'static str = "/skiff-image-sources/";
}

impl Sources {
    /// Gives `node` its place in the tree. A node whose source has failed keeps its place; a known node that
    /// makes a first request has lost its copy, and gets a new place.
    fn enlist(&mut self, node: &str, failed: Option<&str>, random: usize) -> Turn {
        self.0.retain(|known| known != failed.unwrap_or(node));
        let place = self
            .0
            .iter()
            .position(|known| known == node)
            .unwrap_or(self.0.len());
        if place == self.0.len() && place < MAX_NODES {
            self.0.push(node.to_owned());
        }
        let source = match place {
            0 => return Turn::First,
            MAX_NODES.. => random % MAX_NODES,
            _ => (place - 1) / 2,
        };
        Turn::After {
            node: self.0[source].clone(),
            depth: (source + 1).ilog2(),
        }
    }
}

pub(super) async fn enlist(
    service: &ImageService,
    blob: &str,
    node: &str,
    failed: Option<&str>,
) -> Result<Turn, Status> {
    if holders::node_count(service) <= 1 {
        return Ok(Turn::Alone);
    }
    let store = service.storage.store();
    let limit = retention::capacity(MAX_BLOBS);
    catalog::update(store, |edit| {
        let known = edit.get::<Sources>(blob)?;
        if known.is_none() && store.count(Sources::PREFIX.as_bytes()) >= limit {
            let mut entries = keyspace::entries(store, Sources::PREFIX)?;
            entries.sort_by_key(|entry| entry.mod_revision);
            for oldest in entries.iter().take(limit / 16) {
                edit.delete::<Sources>(&String::from_utf8_lossy(&oldest.key[Sources::PREFIX.len()..]));
            }
        }
        let mut sources = known.clone().unwrap_or_default();
        sources.0.retain(|source| !holders::is_lost(service, source));
        let turn = sources.enlist(node, failed, rand::random_range(0..MAX_NODES));
        if known.as_ref() != Some(&sources) {
            edit.put(blob, &sources)?;
        }
        Ok(turn)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_succeeds_a_failed_first_one_whoever_notices() {
        for order in [["1", "2"], ["2", "1"]] {
            let mut sources = Sources::default();
            let turns: Vec<_> = (0..100)
                .map(|node| sources.enlist(&node.to_string(), None, node))
                .collect();
            assert_eq!(turns.iter().filter(|turn| **turn == Turn::First).count(), 1);
            assert_eq!(sources.0.len(), MAX_NODES);
            for node in order {
                let expected = if node == "1" {
                    Turn::First
                } else {
                    Turn::After {
                        node: "1".into(),
                        depth: 0,
                    }
                };
                assert_eq!(sources.enlist(node, Some("0"), 0), expected);
            }
        }
    }

    #[test]
    fn a_node_that_has_lost_its_copy_reads_from_another() {
        let mut sources = Sources(vec!["a".into(), "b".into()]);
        assert_eq!(
            sources.enlist("a", None, 0),
            Turn::After {
                node: "b".into(),
                depth: 0
            }
        );
    }
}

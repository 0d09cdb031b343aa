//! The nodes and images that a Service's pods used before they slept.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

/// Annotation of a Service that has slept: its [`Footprint`], as JSON.
pub const FOOTPRINT: &str = "skiff.dev/sleep-footprint";

const MAX_ENTRIES: usize = 32;
const MAX_ENTRY_BYTES: usize = 512;

/// The nodes and images of a sleeping Service's pods. The nodes keep the images, and the scheduler prefers
/// those nodes for the wake. A footprint is only a hint, because a tenant can write it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footprint {
    /// The nodes of the pods.
    pub nodes: BTreeSet<String>,
    /// The images of the pods' containers, init containers and volumes.
    pub images: BTreeSet<String>,
}

impl Footprint {
    /// Creates a footprint with at most 32 nodes and 32 images.
    pub fn new(nodes: impl IntoIterator<Item = String>, images: impl IntoIterator<Item = String>) -> Self {
        Self {
            nodes: bounded(nodes),
            images: bounded(images),
        }
    }

    /// Parses the annotation; `None` if it is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let Self { nodes, images } = serde_json::from_str(text).ok()?;
        Some(Self::new(nodes, images))
    }
}

impl fmt::Display for Footprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

fn bounded(names: impl IntoIterator<Item = String>) -> BTreeSet<String> {
    let distinct = BTreeSet::from_iter(names).into_iter();
    distinct
        .filter(|name| (1..=MAX_ENTRY_BYTES).contains(&name.len()))
        .take(MAX_ENTRIES)
        .collect()
}

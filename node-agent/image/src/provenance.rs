//! Decides whether an image may use a layer that the store has, or must deliver it again.
//!
//! Any config can list the diff id of a private layer, so a diff id proves nothing. A layer is reused only if
//! the image's own repository has delivered it, or if every pod can read it anyway. A pod's Secret for
//! another repository does not count: the new image's names may be open to pods that lack that Secret.
//!
//! The index shows who has delivered the layers of complete images. For a pull that is under way or has
//! failed, an empty file in `receipts/` does. A lost receipt only costs a download.

use std::{collections::HashSet, fs::File, path::PathBuf};

use skiff_protocol::image::repository;

use crate::{
    Error, ImageStore,
    index::{Index, Names},
    manifest::sha256,
};

pub(crate) const RECEIPTS: &str = "receipts";

/// The source of an image's layers.
#[derive(Clone)]
pub(crate) struct Provenance {
    /// The repository of a registry. An archive and the cluster have none, because their images can take any
    /// name.
    repository: Option<String>,
    /// Whether every pod may run the image.
    is_open: bool,
}

impl Provenance {
    pub const ARCHIVE: Self = Self {
        repository: None,
        is_open: true,
    };

    /// Returns the provenance of the pull that gives these names.
    pub fn for_pull(names: &Names) -> Self {
        let repository = match (names.origin, names.digests.first()) {
            (None, Some(name)) => Some(repository(name).to_owned()),
            _ => None,
        };
        Self {
            repository,
            is_open: names.reader.is_none(),
        }
    }
}

impl ImageStore {
    /// Pairs each layer that an image must deliver with its source, once; blocks.
    pub(crate) fn missing_layers<'a, T>(
        &self,
        diff_ids: &'a [String],
        sources: &'a [T],
        provenance: &Provenance,
    ) -> Result<Vec<(&'a str, &'a T)>, Error> {
        let index = Index::read(&self.inner.config.dir)?;
        let is_own = |name: &String| Some(repository(name)) == provenance.repository.as_deref();
        let records = index.images.values();
        let recorded: HashSet<&str> = records
            .filter(|record| record.is_open() || record.names().any(is_own))
            .flat_map(|record| record.layers.iter().map(String::as_str))
            .collect();
        let is_reusable = |diff_id: &str| {
            (recorded.contains(diff_id) && self.has_layer(diff_id)) || self.has_received(diff_id, provenance)
        };
        let mut seen = HashSet::new();
        let layers = diff_ids.iter().map(String::as_str).zip(sources);
        Ok(layers
            .filter(|(diff_id, _)| seen.insert(*diff_id) && !is_reusable(diff_id))
            .collect())
    }

    /// Returns whether the store has a layer, with a receipt that counts for `provenance`; blocks.
    pub(crate) fn has_received(&self, diff_id: &str, provenance: &Provenance) -> bool {
        let has_receipt = |repository: Option<&str>| self.receipt(diff_id, repository).exists();
        self.has_layer(diff_id) && (has_receipt(None) || has_receipt(provenance.repository.as_deref()))
    }

    /// Notes that a pull has delivered a layer with the right digest; blocks.
    pub(crate) fn note_received(&self, diff_id: &str, provenance: &Provenance) {
        let repository = match provenance.repository.as_deref() {
            _ if provenance.is_open => None,
            Some(repository) => Some(repository),
            None => return,
        };
        if let Err(error) = File::create(self.receipt(diff_id, repository)) {
            tracing::debug!(%error, diff_id, "the receipt of a layer was not written");
        }
    }

    /// Returns the path of a receipt for one repository, or for all.
    fn receipt(&self, diff_id: &str, repository: Option<&str>) -> PathBuf {
        let audience = repository.map_or_else(|| "all".to_owned(), |name| sha256(name.as_bytes()));
        let name = format!("{diff_id}-{audience}").replace("sha256:", "");
        self.inner.config.dir.join(RECEIPTS).join(name)
    }
}

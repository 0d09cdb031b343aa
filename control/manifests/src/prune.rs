//! Deletes the objects that were created from the folder and are no longer in it.
//!
//! A prune has steps, so that its caller can ask for consent between them: [`Prune::read`] finds the
//! candidates, [`Cluster::judge`] decides on each, [`Prune::check_unchanged`] reads the folder again, and
//! [`Deletion::run`] deletes one object.

use std::{
    collections::BTreeSet,
    fmt,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{
    Api, Client, ResourceExt as _,
    api::{DeleteParams, DynamicObject, ListParams, Preconditions},
};

use crate::{
    FolderError, Report, StateError, StateFiles,
    folder::Key,
    inventory::{Entry, Inventory},
    kinds::Kinds,
    read_whole,
};

/// The kinds that are never pruned. Deleting such an object deletes data or objects that the folder never
/// had.
const KEPT_KINDS: [&str; 4] = [
    "Namespace",
    "CustomResourceDefinition",
    "PersistentVolume",
    "PersistentVolumeClaim",
];

/// Why a prune stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no report, so the folder is unknown.
    #[error("no server with --manifests runs here")]
    NoServer,
    /// The inventory cannot be read.
    #[error(transparent)]
    Inventory(#[from] StateError),
    /// The folder cannot be read in full.
    #[error("nothing was pruned")]
    Folder(#[source] FolderError),
    /// The folder has no objects.
    #[error("{0:?} has no objects, as if it were not mounted; nothing was pruned")]
    Empty(PathBuf),
    /// The folder has other objects than at the start of the prune.
    #[error("the folder has changed meanwhile; nothing was pruned")]
    Changed,
    /// A request for one object failed.
    #[error("{operation} {object}")]
    Request {
        /// `look up` or `delete`.
        operation: &'static str,
        /// The object's kind and name.
        object: String,
        /// The cause.
        source: kube::Error,
    },
}

/// The folder and the inventory as they were at the start of a prune.
pub struct Prune {
    dir: PathBuf,
    keys: BTreeSet<Key>,
    inventory: Inventory,
}

impl Prune {
    /// Reads the inventory, and the folder that the report names. Blocks.
    ///
    /// # Errors
    /// `NoServer`, `Inventory`, `Folder` and `Empty`.
    pub fn read(files: &StateFiles) -> Result<Self, Error> {
        let dir = Report::load(&files.report).ok_or(Error::NoServer)?.dir;
        // The inventory is read before the folder, so that an object that is added meanwhile is not pruned.
        let inventory = Inventory::load(&files.inventory)?;
        let keys = read_keys(&dir)?;
        Ok(Self { dir, keys, inventory })
    }

    /// Returns the objects that were created from the folder and are no longer in it.
    pub fn candidates(&self) -> Vec<Candidate> {
        let removed = self.inventory.removed(&self.keys).into_iter();
        removed.map(|(uid, entry)| Candidate { uid, entry }).collect()
    }

    /// Fails unless the folder still has the same objects. Call this just before the first deletion. Blocks.
    ///
    /// # Errors
    /// `Changed`, `Folder` and `Empty`.
    pub fn check_unchanged(&self) -> Result<(), Error> {
        if read_keys(&self.dir)? != self.keys {
            return Err(Error::Changed);
        }
        Ok(())
    }
}

fn read_keys(dir: &Path) -> Result<BTreeSet<Key>, Error> {
    let manifests = read_whole(dir).map_err(Error::Folder)?;
    if manifests.is_empty() {
        return Err(Error::Empty(dir.to_owned()));
    }
    Ok(manifests.into_iter().map(|manifest| manifest.key).collect())
}

/// An object that has left the folder. It is displayed as its kind and name.
#[derive(Clone)]
pub struct Candidate {
    uid: String,
    entry: Entry,
}

impl Candidate {
    fn request_failed(&self, operation: &'static str, source: kube::Error) -> Error {
        Error::Request {
            operation,
            object: self.to_string(),
            source,
        }
    }
}

impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entry.fmt(f)
    }
}

/// The decision on a [`Candidate`].
pub enum PruneAction {
    /// The cluster no longer has the object.
    Gone,
    /// The object stays, because deleting it may delete data.
    MayHoldData,
    /// The object may be deleted.
    Delete(Box<Deletion>),
}

/// The cluster in which candidates are looked up.
pub struct Cluster {
    kinds: Kinds,
    /// The UIDs of the objects that own a PersistentVolumeClaim.
    claim_owners: BTreeSet<String>,
}

impl Cluster {
    /// Lists the claims of the cluster, whose owners are never pruned.
    ///
    /// # Errors
    /// Fails if the request does.
    pub async fn read(client: Client) -> kube::Result<Self> {
        let claims = Api::<PersistentVolumeClaim>::all(client.clone())
            .list(&ListParams::default())
            .await?;
        let owners = claims.iter().flat_map(|claim| claim.owner_references());
        Ok(Self {
            kinds: Kinds::new(client),
            claim_owners: owners.map(|owner| owner.uid.clone()).collect(),
        })
    }

    /// Looks a candidate up, and decides whether it may be deleted.
    ///
    /// # Errors
    /// `Request`.
    pub async fn judge(&mut self, candidate: &Candidate) -> Result<PruneAction, Error> {
        let Candidate { uid, entry } = candidate;
        let found = entry.find(uid, &mut self.kinds).await;
        let Some(api) = found.map_err(|source| candidate.request_failed("look up", source))? else {
            return Ok(PruneAction::Gone);
        };
        if KEPT_KINDS.contains(&&*entry.key.kind) || self.claim_owners.contains(uid) {
            return Ok(PruneAction::MayHoldData);
        }
        Ok(PruneAction::Delete(Box::new(Deletion {
            candidate: candidate.clone(),
            api,
        })))
    }
}

/// The pending deletion of one object.
pub struct Deletion {
    candidate: Candidate,
    api: Api<DynamicObject>,
}

impl Deletion {
    /// Deletes the object, but not another one that has taken its name. Succeeds if the object is gone
    /// already.
    ///
    /// # Errors
    /// `Request`.
    pub async fn run(&self) -> Result<(), Error> {
        let options = DeleteParams::background().preconditions(Preconditions {
            uid: Some(self.candidate.uid.clone()),
            resource_version: None,
        });
        match self.api.delete(&self.candidate.entry.key.name, &options).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            Err(source) => Err(self.candidate.request_failed("delete", source)),
            Ok(_) => Ok(()),
        }
    }
}

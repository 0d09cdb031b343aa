//! The persistent volumes that a node stores, as directories. [`Store`] needs no control plane, so the
//! command line uses it too.

mod archive;
mod copies;
mod dirs;
mod export;
pub(crate) mod fence;
mod files;
mod import;
mod lineage;
mod owner;
mod purge;
mod restore;
mod scan;
mod staging;
pub mod stats;
pub(crate) mod store;
#[cfg(test)]
mod tests;

pub use skiff_protocol::volume::CopyKind;

pub use self::{
    archive::ArchiveSummary,
    copies::VolumePin,
    export::{END_MARKER, Export},
    files::StoreError,
    lineage::{Label, Role},
    owner::Owner,
    restore::Restored,
    scan::{Presence, Scan, Subject},
    staging::Staging,
    store::{Info, Store, Volume, check_name},
};
pub use crate::usage::Usage;

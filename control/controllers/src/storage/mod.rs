//! Controllers of PersistentVolumes and their claims, and the built-in provisioner.

pub mod attach;
pub mod csi;
pub mod localvolume;
pub mod placement;
pub mod record;
pub mod snapshot;
pub mod volume;

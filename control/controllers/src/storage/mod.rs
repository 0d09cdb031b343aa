//! Controllers of PersistentVolumes and their claims, and the built-in provisioner.

pub mod localvolume;
pub mod volume;

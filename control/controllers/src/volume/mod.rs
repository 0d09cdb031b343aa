//! Controllers of PersistentVolumes and their claims.

pub mod binder;
pub mod claimprotection;
pub mod ephemeral;
pub mod matching;
pub mod volumeprotection;

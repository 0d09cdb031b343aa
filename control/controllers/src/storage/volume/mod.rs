//! Controllers of PersistentVolumes and their claims.

pub mod attributesprotection;
pub mod binder;
pub mod claimprotection;
pub mod ephemeral;
mod finalizer;
pub mod matching;
#[cfg(test)]
mod tests;
pub mod volumeprotection;

//! PersistentVolumes and their claims.

mod binding;
mod local;

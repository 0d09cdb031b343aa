//! PersistentVolumes and their claims.

mod binding;
mod copies;
mod local;

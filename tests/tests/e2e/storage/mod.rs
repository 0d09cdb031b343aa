//! PersistentVolumes and their claims.

mod backups;
mod binding;
mod copies;
mod local;
mod quiesce;

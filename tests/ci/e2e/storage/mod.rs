//! PersistentVolumes and their claims.

mod backups;
mod binding;
mod cluster_backups;
mod copies;
mod csi;
mod local;
mod nfs;
mod permissions;
mod quiesce;
mod verdict;
mod volume_snapshots;

//! Re-exports the names of the volumes of the default StorageClass.

pub use skiff_names::local_volume::{CREATED, FINALIZER, NODE_LABEL, PROVISIONER, VOLUME_DIR};

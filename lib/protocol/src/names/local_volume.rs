//! Names by which the built-in provisioner, the API server and the node agents recognize the volumes of the
//! default StorageClass.

/// The `provisioner` of StorageClasses that the agents serve.
pub const PROVISIONER: &str = "skiff.dev/local";
/// Label of a PersistentVolume: the node that stores it. That node may watch and patch it.
pub const NODE_LABEL: &str = "skiff.dev/node";
/// Finalizer of a PersistentVolume whose data its node may have to delete.
pub const FINALIZER: &str = "skiff.dev/local-volume";
/// Annotation of a PersistentVolume whose directory its node has created. From then on a missing directory is
/// an error.
pub const CREATED: &str = "skiff.dev/directory-created";
/// Annotation of a Node: the directory in which its agent creates volumes.
pub const VOLUME_DIR: &str = "skiff.dev/volume-dir";

//! Volumes of the default StorageClass.

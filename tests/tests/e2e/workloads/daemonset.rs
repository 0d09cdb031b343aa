//! DaemonSets and ReplicationControllers.

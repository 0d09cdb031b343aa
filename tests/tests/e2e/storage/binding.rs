//! Binding, reclaim and protection of volumes.

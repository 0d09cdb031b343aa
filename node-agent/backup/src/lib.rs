//! Backs volumes up to restic repositories, and restores them.

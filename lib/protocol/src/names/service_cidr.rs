//! ServiceCIDRs, the ranges of cluster IPs.

/// The ServiceCIDR that shows `--service-cidr`. That flag decides, so the object has no effect.
pub const DEFAULT: &str = "kubernetes";
/// The condition that is true while addresses are allocated from a range.
pub const READY: &str = "Ready";
/// The reason of [`READY`] for a range that is being deleted, and may still have Services.
pub const TERMINATING: &str = "Terminating";

/// Whether a condition shows that a range has been accepted, so that Services may have addresses in it.
pub fn shows_acceptance(kind: &str, status: &str, reason: &str) -> bool {
    kind == READY && (status == "True" || reason == TERMINATING)
}

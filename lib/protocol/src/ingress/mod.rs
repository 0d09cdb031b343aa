//! The rules of the built-in Ingress that the API server and the agent must apply alike.
//!
//! Each module is one rule. Start at [`class::is_built_in`] in `class.rs`, which decides whether an Ingress
//! is served at all.

pub mod annotations;
pub mod challenges;
pub mod claims;
pub mod class;
pub mod identity;
pub mod nginx;
pub mod secret_changes;
pub mod traefik;

/// Bounds the Secrets that one Ingress makes every node read.
const MAX_TLS_ENTRIES: usize = 100;
/// The limit on the rules of one Ingress, on their paths, and on the hosts of all its `tls` entries.
const MAX_ITEMS: usize = 1000;

/// The numbers of items in an Ingress.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// The number of rules.
    pub rules: usize,
    /// The number of paths in all rules.
    pub paths: usize,
    /// The number of `tls` entries.
    pub tls_entries: usize,
    /// The number of hosts in all `tls` entries.
    pub tls_hosts: usize,
}

impl Size {
    /// Returns the limit that is exceeded, such as `1000 paths`. Such an Ingress is not served, and claims
    /// nothing.
    pub fn exceeded_limit(self) -> Option<String> {
        let sizes = [
            (self.rules, MAX_ITEMS, "rules"),
            (self.paths, MAX_ITEMS, "paths"),
            (self.tls_entries, MAX_TLS_ENTRIES, "tls entries"),
            (self.tls_hosts, MAX_ITEMS, "tls hosts"),
        ];
        let (_, limit, what) = sizes.into_iter().find(|(size, limit, _)| size > limit)?;
        Some(format!("{limit} {what}"))
    }
}

/// Returns the FNV-1a hash of `parts`, each followed by a zero byte. The results are stored and sent, so this
/// function must never change.
fn stable_hash(parts: &[&str]) -> u64 {
    let bytes = parts.iter().flat_map(|part| part.bytes().chain([0]));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

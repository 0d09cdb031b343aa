//! The agent's limit of open files, from which the budget for clients and tenants follows.

use nix::sys::resource::{Resource, getrlimit};
use skiff_netns_proxy::budget::DESCRIPTORS;
use tracing::{info, warn};

/// Below this, the limit is worth a warning: one client gets fewer than a thousand connections.
const FEW: u64 = 4096;

/// Raises the limit of this process as far as it may be raised, and has the budget follow it.
pub(crate) fn raise() {
    match skiff_sys::process::raise_fd_limit() {
        Ok(limit) if limit < FEW => {
            warn!(
                limit,
                "the open file limit is low, and connections are limited to a third of it; raise `ulimit -Hn`"
            );
        }
        Ok(limit) => info!(limit, "open file limit"),
        Err(error) => warn!(%error, "failed to raise the open file limit"),
    }
    DESCRIPTORS.follow_process_limit();
}

/// The limit and what is in use, in Prometheus text.
pub(crate) fn metrics() -> String {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
    let open = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    format!(
        "# TYPE skiff_descriptors_limit gauge\nskiff_descriptors_limit {limit}\n\
         # TYPE skiff_descriptors_open gauge\nskiff_descriptors_open {open}\n{}",
        DESCRIPTORS.metrics()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_becomes_the_highest_allowed_and_is_told() {
        raise();
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!(soft, hard);
        assert!(metrics().contains(&format!("skiff_descriptors_limit {hard}\n")));
    }
}

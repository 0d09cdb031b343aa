//! The agent's limit of open files, from which the budget for clients and tenants follows.

use nix::sys::resource::{Resource, getrlimit};
use skiff_netns_proxy::exposition::Exposition;
use skiff_socket::budget::{DESCRIPTORS, LABELS};
use tracing::{info, warn};

/// The open file limit below which the agent warns, because one client then gets fewer than a thousand
/// connections.
const LOW_LIMIT: u64 = 4096;

/// Raises this process's limit to the maximum, and sizes the budget from it.
pub(crate) fn raise() {
    match skiff_sys::process::raise_fd_limit() {
        Ok(limit) if limit < LOW_LIMIT => {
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

/// Returns the metrics of the limit, the open file descriptors and the budget.
pub(crate) fn metrics() -> Exposition {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
    // The other metrics are still reported if the count cannot be read, as when no descriptor is left.
    let open = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let usage = DESCRIPTORS.usage();
    let pools = || LABELS.into_iter().map(|pool| vec![("pool", pool.to_owned())]);
    let mut metrics = Exposition::default();
    metrics.gauge(
        "skiff_descriptors_budget",
        "File descriptors that the pools share",
        usage.size as u64,
    );
    metrics.gauges(
        "skiff_descriptors_held",
        "File descriptors that a pool holds",
        pools().zip(usage.held.map(|held| held as u64)),
    );
    metrics.counters(
        "skiff_descriptors_refused_total",
        "Requests for file descriptors that a pool refused",
        pools().zip(usage.refused),
    );
    metrics.gauge(
        "skiff_descriptors_limit",
        "The agent's limit of open files",
        limit,
    );
    metrics.gauge(
        "skiff_descriptors_open",
        "File descriptors that the agent has open",
        open as u64,
    );
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_becomes_the_highest_allowed_and_is_reported() {
        raise();
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!(soft, hard);
        assert!(
            metrics()
                .into_text()
                .contains(&format!("skiff_descriptors_limit {hard}\n"))
        );
    }
}

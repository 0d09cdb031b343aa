//! Watches the host for anything that breaks masquerading, and moves egress to sockets when that appears.
//!
//! A packet must pass every chain on the forward hook, so no rule in our own table can get it past another
//! firewall. Whether foreign rules would drop it cannot be read off them in general, so any of them counts.
//! The move is one-way until the agent restarts: each change resets open outbound connections, and firewalls
//! are empty for a moment whenever they reload.

use std::{fmt, fs, io, time::Duration};

use tokio::sync::watch;
use tracing::{info, warn};

use super::{
    Mode, Relay, Status,
    masquerade::{self, Masquerade},
};
use crate::{
    Error,
    nftables::{self, BaseChain},
    run_in,
};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Something on the host that may keep masqueraded packets from being forwarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// An nftables chain on the forward hook that has rules or a drop policy, as `family table chain`.
    Chain(String),
    /// The filter table of iptables-legacy is in use.
    Legacy,
    /// Forwarding was turned off after masquerading started.
    ForwardingOff,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Chain(chain) => write!(f, "a firewall for forwarded packets (nftables chain {chain})"),
            Self::Legacy => f.write_str("a firewall (the filter table of iptables-legacy)"),
            Self::ForwardingOff => f.write_str("net.ipv4.ip_forward set to 0"),
        }
    }
}

/// Looks for a firewall in the calling thread's namespace.
pub(super) fn find() -> io::Result<Option<Obstacle>> {
    Ok(obstacle_in(&nftables::base_chains()?))
}

fn obstacle_in(chains: &[BaseChain]) -> Option<Obstacle> {
    let filters = |chain: &&BaseChain| {
        chain.is_forward && (chain.drops || chain.has_rules) && !super::is_own_name(&chain.table)
    };
    if let Some(chain) = chains.iter().find(filters) {
        return Some(Obstacle::Chain(chain.to_string()));
    }
    // The file exists only while iptables-legacy is loaded. A firewall that is missed here still filters, so
    // a failed read grants no access.
    let legacy = fs::read_to_string("/proc/thread-self/net/ip_tables_names").unwrap_or_default();
    let has_filter = legacy.lines().any(|table| table == "filter");
    has_filter.then_some(Obstacle::Legacy)
}

/// Looks for an obstacle in the calling thread's namespace, and restores our table if it was flushed.
fn inspect(masquerade: &Masquerade) -> Result<Option<Obstacle>, Error> {
    let chains = nftables::base_chains().map_err(Error::during("list nftables chains"))?;
    if !masquerade.has_rules_in(&chains) {
        info!("restoring the host's masquerading rules, which were flushed");
        masquerade.write_rules()?;
    }
    let is_off = !masquerade::is_forwarding()?;
    Ok(obstacle_in(&chains).or(is_off.then_some(Obstacle::ForwardingOff)))
}

/// Keeps `status` current until cancelled. With `may_move`, the first obstacle moves egress to sockets, which
/// this task then owns.
#[tracing::instrument(name = "firewall watch", skip_all)]
pub(super) async fn watch(
    masquerade: Masquerade,
    relay: Relay,
    mut may_move: bool,
    status: watch::Sender<Status>,
) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let ours = masquerade.clone();
        let obstacle = match run_in(&relay.host, move || inspect(&ours)).await {
            Ok(obstacle) => obstacle,
            Err(error) => {
                warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to inspect the host's firewall"
                );
                continue;
            }
        };
        if may_move && let Some(found) = &obstacle {
            may_move = false;
            masquerade.leave_forwarding_on(&relay.host).await;
            match relay.start().await {
                Ok(_listeners) => {
                    info!(obstacle = %found, "switching egress from masquerading to sockets");
                    let mode = Mode::Sockets;
                    status.send_replace(Status { mode, obstacle });
                    return std::future::pending().await;
                }
                Err(error) => warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to set up egress through sockets"
                ),
            }
        }
        status
            .send_if_modified(|status| std::mem::replace(&mut status.obstacle, obstacle) != status.obstacle);
    }
}

//! The settings of this node's pod network, and its removal.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context as _;
use k8s_openapi::api::core::v1::Node;
use skiff_pod_network::{DualRange, MachineAccess, PodNetwork};
use tracing::warn;

use crate::{config::Config, context::Context};

/// Returns this node's podCIDRs. The node controller assigns them, and a file caches them for a start without
/// the API.
async fn pod_ranges(context: &Context) -> anyhow::Result<DualRange> {
    if let Some(ranges) = saved_ranges(&context.config.run_dir) {
        return Ok(ranges);
    }
    let cidrs = |node: &Option<Arc<Node>>| {
        let cidrs = node.as_ref()?.spec.as_ref()?.pod_cidrs.as_ref()?;
        (!cidrs.is_empty()).then(|| cidrs.join(","))
    };
    let mut nodes = context.node.object.subscribe();
    let node = nodes.wait_for(|node| cidrs(node).is_some()).await?.clone();
    let text = cidrs(&node).unwrap_or_default();
    let ranges = text.parse().with_context(|| format!("podCIDRs {text:?}"))?;
    let path = ranges_file(&context.config.run_dir);
    if let Err(error) = skiff_support::AtomicFile::new(&path).unsynced().write(text) {
        warn!(%error, ?path, "failed to save the node's podCIDRs");
    }
    Ok(ranges)
}

/// Returns the file that caches the podCIDRs until the next reboot.
pub(crate) fn ranges_file(run_dir: &Path) -> PathBuf {
    run_dir.join("pod-cidr")
}

/// Reads the cached podCIDRs. A file that is unusable is logged and counts as absent, because the Node has
/// the original.
fn saved_ranges(run_dir: &Path) -> Option<DualRange> {
    let path = ranges_file(run_dir);
    let ranges = match std::fs::read_to_string(&path) {
        Ok(text) => text.trim().parse().map_err(anyhow::Error::from),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
        Err(error) => Err(error.into()),
    };
    ranges
        .inspect_err(|error| warn!(%error, ?path, "ignoring the saved podCIDRs"))
        .ok()
}

/// Returns the settings of the pod network. Waits until the node has podCIDRs.
pub(crate) async fn settings(context: &Context) -> anyhow::Result<skiff_pod_network::Config> {
    let ranges = pod_ranges(context).await?;
    anyhow::ensure!(
        ranges.v6.is_some() == context.config.cluster_cidr.v6.is_some(),
        "the Node has podCIDRs {ranges} in a cluster with {}: delete the Node so that it is assigned new ones",
        context.config.cluster_cidr
    );
    let mut network = network_with(&context.config, ranges);
    // Pods scrape the kubelet endpoint at the node's address. An address that the user chose is left as it
    // is.
    if context.config.own_ports.kubelet_address.is_none() && context.kubelet_port != 0 {
        let address = context.config.loopback.published_at;
        network.machine.kubelet = address.map(|ip| (ip, context.kubelet_port).into());
    }
    Ok(network)
}

pub(crate) fn dir(config: &Config) -> PathBuf {
    config.run_dir.join("network")
}

fn network_with(config: &Config, pod_cidr: DualRange) -> skiff_pod_network::Config {
    skiff_pod_network::Config {
        dir: dir(config),
        cluster_cidr: config.cluster_cidr,
        pod_cidr,
        service_cidr: config.service_cidr,
        rootless: config.rootless,
        egress: config.egress,
        machine: MachineAccess {
            loopback_ports: config.loopback.shared_ports.clone(),
            published_at: config.loopback.published_at,
            has_aliases: config.aliases.is_some(),
            ..MachineAccess::default()
        },
    }
}

/// Removes the pod network of a node whose agent is not running. Does nothing if the network never came up.
///
/// # Errors
/// The network cannot be entered or removed. Calling it again is harmless.
pub async fn destroy_network(config: &Config) -> anyhow::Result<()> {
    let Some(ranges) = saved_ranges(&config.run_dir) else {
        return Ok(());
    };
    if !dir(config).try_exists().context("find the pod network")? {
        return Ok(());
    }
    let network = network_with(config, ranges);
    let network = PodNetwork::start(network).await.context("find the pod network")?;
    network.destroy().await.context("remove the pod network")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pod_range_file_of_version_1_is_read() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/v1");
        assert_eq!(saved_ranges(&golden).unwrap().to_string(), "10.244.0.0/24");
    }
}

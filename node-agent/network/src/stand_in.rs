//! The namespace that stands in for a rootless host among the pods. `hostNetwork` pods get their sockets for
//! cluster addresses there.
//!
//! The namespace is connected like a pod, with the address that a root host has, so Services, policies and
//! other nodes treat both alike. Sockets of the node namespace would let a pod bind Service addresses.

use std::{
    net::IpAddr,
    os::fd::AsFd,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use ipnet::IpNet;
use parking_lot::RwLock;
use skiff_netns_proxy::netns::Namespace;
use skiff_support::AtomicFile;

use crate::{Error, HostRoutes, PodNetwork, egress::host, nftables, node, pod, run_in};

/// The name of the routes file, which has lines of `host CIDR`, then of `cluster CIDR`. Pods that an earlier
/// release started read it too.
pub(crate) const ROUTES: &str = "host-routes";
pub(crate) const NAMESPACE: &str = "host-netns";

/// Returns the bind mount and the file of routes that [`PodNetwork::attach_host`] creates in a network's
/// directory.
pub fn stand_in_files(dir: &Path) -> (PathBuf, PathBuf) {
    (dir.join(NAMESPACE), dir.join(ROUTES))
}

#[derive(Default)]
pub(crate) struct StandIn {
    pub namespace: OnceLock<Arc<Namespace>>,
    /// The host's own networks within the cluster's ranges. They take precedence, as their routes would on a
    /// root node.
    overlaps: RwLock<Vec<IpNet>>,
    /// Serializes changes of the stand-in, and holds the routes that were last written.
    changing: tokio::sync::Mutex<String>,
}

impl PodNetwork {
    /// Creates or adopts the stand-in of a rootless host, and updates its routes.
    ///
    /// # Errors
    /// The kernel refused a request; the call can be repeated.
    pub async fn attach_host(&self) -> Result<(), Error> {
        let changing = self.stand_in.changing.lock().await;
        if self.stand_in.namespace.get().is_none() {
            let failed = Error::during("create the namespace for hostNetwork pods");
            let kept = node::find_or_create("stand-in", &self.config.dir.join(NAMESPACE));
            let kept = kept
                .and_then(|kept| kept.as_fd().try_clone_to_owned())
                .map_err(failed)?;
            let namespace = self.builders.namespace("stand-in", kept);
            let own = host::address(&self.config);
            let close =
                move || nftables::replace(&own.all().map(host::inbound_drop_table).collect::<Vec<_>>());
            run_in(&self.node, close).await?;
            pod::connect(
                &self.node,
                self.node_address,
                &namespace,
                own,
                self.peer_network.link_settings(),
                pod::Extras::default(),
            )
            .await?;
            // The link settings may have changed while the stand-in was being connected.
            self.apply_link_settings_to(own.v4, self.stand_in.namespace.get_or_init(|| namespace))
                .await;
        }
        drop(changing);
        self.write_host_routes().await
    }

    /// Whether `hostNetwork` pods reach this address through the stand-in.
    pub fn is_redirected(&self, address: IpAddr) -> bool {
        self.stand_in.namespace.get().is_some()
            && self.is_inside(address)
            && !self
                .stand_in
                .overlaps
                .read()
                .iter()
                .any(|range| range.contains(&address))
    }

    pub(crate) async fn write_host_routes(&self) -> Result<(), Error> {
        let mut written = self.stand_in.changing.lock().await;
        if self.stand_in.namespace.get().is_none() {
            return Ok(());
        }
        let failed = Error::during("write the routes of hostNetwork pods");
        let cluster = self.cluster_networks();
        let host = self.host.run(HostRoutes::read).await.flatten().map_err(failed)?;
        let mut overlaps: Vec<IpNet> = host.networks.iter().map(|network| network.range).collect();
        overlaps.retain(|own| cluster.iter().any(|range| range.contains(own)));
        let lines = overlaps.iter().map(|range| format!("host {range}\n"));
        let text: String = lines
            .chain(cluster.iter().map(|range| format!("cluster {range}\n")))
            .collect();
        *self.stand_in.overlaps.write() = overlaps;
        if text != *written {
            AtomicFile::new(&self.config.dir.join(ROUTES))
                .unsynced()
                .write(&text)
                .map_err(failed)?;
            *written = text;
        }
        Ok(())
    }
}

//! Pod and Service ranges that were added to the cluster after its creation. They are treated like
//! [`Config::cluster_cidr`] and [`Config::service_cidr`]: routed within the cluster, and never sent out by
//! egress.
//!
//! [`Config::cluster_cidr`]: crate::Config::cluster_cidr
//! [`Config::service_cidr`]: crate::Config::service_cidr

use std::{fmt::Display, fs, io, net::IpAddr, path::Path, str::FromStr, sync::Arc};

use ipnet::IpNet;
use parking_lot::RwLock;
use skiff_support::{AtomicFile, absence::if_present};
use tokio::sync::watch;

use crate::{
    DualRange, Error, PodNetwork,
    link::{self, Route},
    node, run_in,
};

/// These files in the network's directory keep the ranges, one per line, for an agent that starts without
/// the API.
pub(crate) const PODS_FILE: &str = "added-ranges";
pub(crate) const SERVICES_FILE: &str = "added-service-ranges";

/// The current lists, shared by everything that decides where a packet goes.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddedRanges {
    pods: Arc<RwLock<Vec<DualRange>>>,
    services: Arc<RwLock<Vec<IpNet>>>,
    changes: watch::Sender<()>,
}

impl AddedRanges {
    /// Reads what an earlier agent saved. A line that a crash has garbled is learned from the API again.
    pub fn load(dir: &Path) -> Result<Self, Error> {
        Ok(Self {
            pods: load(&dir.join(PODS_FILE))?,
            services: load(&dir.join(SERVICES_FILE))?,
            changes: watch::Sender::default(),
        })
    }

    /// Returns the networks of pods and of Services.
    pub fn networks(&self) -> Vec<IpNet> {
        let mut all = networks(&self.pods.read());
        all.extend(&*self.services.read());
        all
    }

    pub fn has_pod(&self, address: IpAddr) -> bool {
        self.pods.read().iter().any(|range| range.contains(address))
    }

    pub fn has_service(&self, address: IpAddr) -> bool {
        self.services.read().iter().any(|range| range.contains(&address))
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.has_pod(address) || self.has_service(address)
    }
}

/// The networks of both families.
pub(crate) fn networks(ranges: &[DualRange]) -> Vec<IpNet> {
    ranges
        .iter()
        .flat_map(|range| range.all())
        .map(|range| range.trunc())
        .collect()
}

fn load<T: FromStr>(file: &Path) -> Result<Arc<RwLock<Vec<T>>>, Error> {
    let read = if_present(fs::read(file)).map_err(Error::during(&format!("read {file:?}")))?;
    let bytes = read.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    Ok(Arc::new(RwLock::new(
        text.lines().filter_map(|line| line.parse().ok()).collect(),
    )))
}

fn save(file: &Path, ranges: &[impl Display]) -> io::Result<()> {
    let text: String = ranges.iter().map(|range| format!("{range}\n")).collect();
    AtomicFile::new(file).unsynced().write(text)
}

impl PodNetwork {
    /// Returns the pod ranges of the cluster beside [`Config::cluster_cidr`](crate::Config::cluster_cidr).
    pub fn added_ranges(&self) -> Vec<DualRange> {
        self.added.pods.read().clone()
    }

    /// Returns the Service ranges beside [`Config::service_cidr`](crate::Config::service_cidr).
    pub fn added_service_ranges(&self) -> Vec<IpNet> {
        self.added.services.read().clone()
    }

    /// Returns all networks of pods and Services.
    pub fn cluster_networks(&self) -> Vec<IpNet> {
        [networks(&self.config.ranges()), self.added.networks()].concat()
    }

    /// Returns a receiver that is told of each change of [`Self::cluster_networks`].
    pub fn range_changes(&self) -> watch::Receiver<()> {
        self.added.changes.subscribe()
    }

    /// Whether an address is in a Service range of the cluster.
    pub fn is_service_address(&self, address: IpAddr) -> bool {
        self.config.service_cidr.contains(address) || self.added.has_service(address)
    }

    /// Whether an address is in a pod range of the cluster.
    pub fn is_pod_address(&self, address: IpAddr) -> bool {
        self.is_inside(address) && !self.is_service_address(address)
    }

    /// Replaces the added pod ranges. Established connections continue.
    ///
    /// # Errors
    /// The kernel refused a change. [`PodNetwork::added_ranges`] is unchanged then, and the call can be
    /// repeated.
    pub async fn set_added_ranges(&self, ranges: Vec<DualRange>) -> Result<(), Error> {
        let old = std::mem::replace(&mut *self.added.pods.write(), ranges.clone());
        let routed = self
            .route(&networks(&old), networks(&ranges), node::unreachable)
            .await;
        let file = self.config.dir.join(PODS_FILE);
        let saved =
            routed.and_then(|()| save(&file, &ranges).map_err(Error::during("write the added pod ranges")));
        saved.inspect_err(|_| *self.added.pods.write() = old)
    }

    /// Replaces the added Service ranges.
    ///
    /// # Errors
    /// As [`PodNetwork::set_added_ranges`].
    pub async fn set_added_service_ranges(&self, ranges: Vec<IpNet>) -> Result<(), Error> {
        let old = std::mem::replace(&mut *self.added.services.write(), ranges.clone());
        let routed = self.route(&old, ranges.clone(), node::service_route).await;
        let file = self.config.dir.join(SERVICES_FILE);
        let saved = routed
            .and_then(|()| save(&file, &ranges).map_err(Error::during("write the added Service ranges")));
        saved.inspect_err(|_| *self.added.services.write() = old)
    }

    /// Routes the ranges that an earlier agent has saved.
    pub(crate) async fn restore_ranges(&self) -> Result<(), Error> {
        let pods = networks(&self.added_ranges());
        if !pods.is_empty() {
            self.route(&[], pods, node::unreachable).await?;
        }
        let services = self.added_service_ranges();
        if !services.is_empty() {
            self.route(&[], services, node::service_route).await?;
        }
        Ok(())
    }

    /// Replaces the networks of one list. `in_node` returns the route of each in the node namespace.
    async fn route(
        &self,
        old: &[IpNet],
        wanted: Vec<IpNet>,
        in_node: fn(IpNet) -> Route,
    ) -> Result<(), Error> {
        let gone = Vec::from_iter(old.iter().copied().filter(|range| !wanted.contains(range)));
        let add = wanted.clone();
        let remove = gone.clone();
        run_in(&self.node, move || {
            for range in remove {
                link::remove_route(&in_node(range))?;
            }
            let routes = add.into_iter().map(|range| in_node(range).request());
            link::ensure(&routes.collect::<Vec<_>>())
        })
        .await?;
        if let Some(egress) = &*self.egress.lock().await {
            egress.update_ranges(&self.config, wanted, gone).await?;
        }
        self.added.changes.send_replace(());
        self.write_host_routes().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_read_is_not_an_empty_list() {
        let dir = tempfile::tempdir().unwrap();
        let networks = || AddedRanges::load(dir.path()).map(|added| added.networks());
        assert_eq!(networks().unwrap(), []);
        fs::write(dir.path().join(SERVICES_FILE), b"10.97.0.0/16\n\xff\0").unwrap();
        assert_eq!(networks().unwrap(), ["10.97.0.0/16".parse::<IpNet>().unwrap()]);
        fs::create_dir(dir.path().join(PODS_FILE)).unwrap();
        assert!(networks().is_err());
    }
}

//! Pod ranges that were added to the cluster after its creation. They are treated
//! like [`Config::cluster_cidr`]: routed within the cluster, and never sent out by egress.
//!
//! [`Config::cluster_cidr`]: crate::Config::cluster_cidr

use std::{fs, io, net::IpAddr, path::Path, sync::Arc};

use ipnet::IpNet;
use parking_lot::RwLock;
use skiff_support::AtomicFile;

use crate::{DualRange, Error, PodNetwork, link, netlink::Refused, node, run_in_node};

/// Keeps the ranges for an agent that starts without the API, one per line, in the network's directory.
pub(crate) const FILE: &str = "added-ranges";

/// The current list, shared by everything that decides where a packet goes.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddedRanges(Arc<RwLock<Vec<DualRange>>>);

impl AddedRanges {
    /// Reads what an earlier agent saved. Anything unreadable is learned from the API again.
    pub fn load(dir: &Path) -> Self {
        let text = fs::read_to_string(dir.join(FILE)).unwrap_or_default();
        let ranges = text.lines().filter_map(|line| line.parse().ok()).collect();
        Self(Arc::new(RwLock::new(ranges)))
    }

    pub fn get(&self) -> Vec<DualRange> {
        self.0.read().clone()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.read().iter().any(|range| range.contains(address))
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

fn save(dir: &Path, ranges: &[DualRange]) -> io::Result<()> {
    let text: String = ranges.iter().map(|range| format!("{range}\n")).collect();
    AtomicFile::new(&dir.join(FILE)).unsynced().write(text)
}

impl PodNetwork {
    /// Returns the pod ranges of the cluster beside [`Config::cluster_cidr`](crate::Config::cluster_cidr).
    pub fn added_ranges(&self) -> Vec<DualRange> {
        self.added.get()
    }

    /// Replaces the added ranges. Established connections continue.
    ///
    /// # Errors
    /// The kernel refused a change. [`PodNetwork::added_ranges`] is unchanged then, and the call can be
    /// repeated.
    pub async fn set_added_ranges(&self, ranges: Vec<DualRange>) -> Result<(), Error> {
        let old = std::mem::replace(&mut *self.added.0.write(), ranges.clone());
        let applied = self.apply_ranges(&old, &ranges).await;
        if applied.is_err() {
            *self.added.0.write() = old;
        }
        applied
    }

    pub(crate) async fn apply_ranges(&self, old: &[DualRange], new: &[DualRange]) -> Result<(), Error> {
        let wanted = networks(new);
        let mut gone = networks(old);
        gone.retain(|range| !wanted.contains(range));
        let add = wanted.clone();
        let remove = gone.clone();
        run_in_node(&self.node, move || -> Result<(), Refused> {
            for range in remove {
                link::remove_route(&node::unreachable(range))?;
            }
            let routes = add.into_iter().map(|range| node::unreachable(range).request());
            link::ensure(&routes.collect::<Vec<_>>())
        })
        .await?;
        if let Some(egress) = &*self.egress.lock().await {
            egress.update_ranges(&self.config, wanted, gone).await?;
        }
        self.write_host_routes().await?;
        save(&self.config.dir, new).map_err(Error::of("write the added pod ranges"))
    }
}

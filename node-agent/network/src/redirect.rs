//! Redirects a pod's connections from an outside address to a cluster IP.
//!
//! The rules are in the pod's own namespace, so they affect no other pod, and the node sees an ordinary
//! client of the Service. They come after a sidecar's redirect. A pod without redirects has no table.

use std::{
    net::{IpAddr, SocketAddr},
    os::fd::AsFd as _,
};

use skiff_netns_proxy::Protocol;

use crate::{
    Error, PodNetwork,
    nftables::{self, Chain, Family, Hook, Rule, Table},
    run_in,
    translate::protocol_number,
};

const TABLE: &str = "skiff-redirects";
/// This file in the network's directory tells the next agent that pods may have the table.
pub(crate) const MARK_FILE: &str = "has-redirects";

/// An outside address and port that lead to the same port of a cluster IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The address that the pod connects to.
    pub from: SocketAddr,
    /// The cluster IP, of the same family.
    pub to: IpAddr,
}

impl PodNetwork {
    /// Replaces the redirects of the pod at this address, if it is attached. `wanted` is called once earlier
    /// calls for the pod have ended. It returns `None` to change nothing, as when the pod that the caller
    /// means is gone and another may have its address.
    ///
    /// # Errors
    /// The kernel refused the rules; the call can be repeated.
    pub async fn set_redirects(
        &self,
        pod: IpAddr,
        wanted: impl FnOnce() -> Option<Vec<Redirect>>,
    ) -> Result<(), Error> {
        let Some(pod) = self.attached(pod) else {
            return Ok(());
        };
        let mut installed = pod.redirects.lock().await;
        let Some(wanted) = wanted() else {
            return Ok(());
        };
        if installed.as_ref() == Some(&wanted) {
            return Ok(());
        }
        let failed = Error::during("redirect a pod's connections to outside addresses");
        std::fs::write(self.config.dir.join(MARK_FILE), "").map_err(failed)?;
        *installed = None;
        let netns = pod.namespace.as_fd().try_clone_to_owned().map_err(failed)?;
        let namespace = self.builders.namespace("redirects", netns);
        let families = self.config.families();
        let redirects = wanted.clone();
        run_in(&namespace, move || {
            families
                .iter()
                .try_for_each(|family| install(*family, &redirects))
        })
        .await?;
        *installed = Some(wanted);
        Ok(())
    }

    /// Returns the redirects of a pod that is being attached, or `None` if they are unknown.
    pub(crate) fn first_redirects(&self, is_new: bool) -> Option<Vec<Redirect>> {
        if is_new || matches!(self.config.dir.join(MARK_FILE).try_exists(), Ok(false)) {
            Some(Vec::new())
        } else {
            None
        }
    }
}

/// Replaces the table of a family in the calling thread's namespace.
fn install(family: Family, redirects: &[Redirect]) -> Result<(), Error> {
    let of_family = redirects
        .iter()
        .filter(|redirect| Family::from_ip(redirect.to) == family);
    let rules = Vec::from_iter(of_family.map(|redirect| {
        let port = redirect.from.port();
        Rule::new()
            .to(redirect.from.ip())
            .protocol(protocol_number(redirect.protocol))
            .port_between(port, port)
            .translate_to(SocketAddr::new(redirect.to, port))
    }));
    if rules.is_empty() {
        return nftables::remove(TABLE, family);
    }
    nftables::replace(&[Table::new(
        TABLE,
        family,
        vec![Chain::at(Hook::LateOutputNat, "output", rules)],
    )])
}

//! The addresses of the server on this machine, which it leaves in the run directory for the agent and for
//! commands.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use skiff_support::versioned::Format;

use crate::{
    host,
    paths::{Paths, names},
    settings::ServerArgs,
};

const FORMAT: Format = Format {
    version: 1,
    remedy: "restart the server",
};

#[derive(Serialize, Deserialize)]
pub struct LocalServer {
    /// The URL for clients on this machine.
    pub url: String,
    /// The address for other machines.
    pub advertise: SocketAddr,
    /// The address of a node beside it; `None` if that is the default route's, which the agent follows by
    /// itself.
    pub node_ip: Option<IpAddr>,
    /// The address that the API listens on in the machine's network. Releases up to 0.4.0 did not record it.
    #[serde(default)]
    pub listening: Option<SocketAddr>,
    /// The virtual IP, with the API's port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_address: Option<SocketAddr>,
    /// Whether the virtual IP may lead to the original of a restored cluster, which has the same keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_be_copy: bool,
}

impl LocalServer {
    pub fn new(
        args: &ServerArgs,
        listening: SocketAddr,
        advertise: SocketAddr,
        is_confirmed: bool,
    ) -> Result<Self> {
        let is_chosen = args.advertise.is_some() || advertise.ip() != host::default_address()?.ip;
        Ok(Self {
            url: local_url(listening),
            advertise,
            listening: Some(listening),
            node_ip: Some(advertise.ip()).filter(|ip| is_chosen && !ip.is_loopback()),
            virtual_address: args
                .virtual_ip
                .map(|ip| SocketAddr::new(ip.into(), listening.port())),
            may_be_copy: args.virtual_ip.is_some() && !is_confirmed,
        })
    }

    /// Returns the virtual IP with the API's port, if clients find this cluster there.
    pub fn shared_address(&self) -> Option<SocketAddr> {
        if self.may_be_copy {
            None
        } else {
            self.virtual_address
        }
    }

    pub fn save(&self, paths: &Paths) -> Result<()> {
        Ok(skiff_control::pki::write_private(
            &paths.run.join(names::SERVER_ADDRESS),
            &FORMAT.encode(self),
        )?)
    }

    /// Whether the server that has last started here is of release 0.4.0 or an earlier one. Those did not
    /// record the address that they listen on.
    pub fn is_too_old(paths: &Paths) -> bool {
        if !paths.ca_key().exists() {
            return false;
        }
        match FORMAT.read::<Self>(&paths.run.join(names::SERVER_ADDRESS)) {
            Ok(Some(server)) => server.listening.is_none(),
            // Release 0.1.0 wrote no record. A later server lacks one while it starts or if it fails early,
            // but releases since 0.3.0 pair the directories before they start any process.
            Ok(None) => !paths.is_paired(),
            // The record is torn or of a later release.
            Err(_) => false,
        }
    }

    /// Returns `None` unless a server with this data directory has started since the machine did.
    pub fn load(paths: &Paths) -> Option<Self> {
        if !paths.ca_key().exists() {
            return None;
        }
        // The server writes the file at each start. Callers treat one that cannot be read like a server that
        // has not started.
        let mut server: Self = FORMAT.read(&paths.run.join(names::SERVER_ADDRESS)).ok()??;
        if let Some(switch) = crate::topology::machine_address(paths) {
            server.url = local_url((Ipv4Addr::LOCALHOST, switch.port()).into());
            server.listening = Some(switch);
        }
        Some(server)
    }
}

/// Returns the URL at which local clients reach a server on this machine.
pub fn local_url(address: SocketAddr) -> String {
    let local = match address.ip() {
        ip if ip.is_unspecified() => IpAddr::from(Ipv4Addr::LOCALHOST),
        ip => ip,
    };
    format!("https://{}", SocketAddr::new(local, address.port()))
}

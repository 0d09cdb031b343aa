//! Ports and addresses for one of several clusters on a machine.

use std::{
    net::{Ipv4Addr, TcpListener},
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
};

use anyhow::{Context as _, Result};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use skiff_node_agent::HostRoutes;

const SLOTS: u8 = 128;
/// The first port of slot 0. All slots lie below the NodePorts and the kernel's ephemeral ports.
const FIRST_PORT: u16 = 16000;
/// Each slot has ten ports, of which these flags take the first four.
const PORT_FLAGS: [&str; 4] = [
    "port",
    "forwarder-port",
    "ingress-http-port",
    "ingress-https-port",
];

/// A number that determines a cluster's ports and addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot(u8);

/// Keeps other commands, of any user, from choosing a slot. A reservation must live until the cluster has bound its ports.
pub struct Reservation {
    pub slot: Slot,
    /// An abstract socket: like a port, it belongs to the network namespace and ends with its process.
    _socket: UnixDatagram,
}

impl Slot {
    /// Reserves `preferred`, or else the first free slot that is not to be avoided.
    pub fn reserve(preferred: Option<Self>, avoided: &[Self]) -> Result<Reservation> {
        let others = (0..SLOTS).map(Self).filter(|slot| !avoided.contains(slot));
        let reserved = preferred.into_iter().chain(others).find_map(Self::try_reserve);
        reserved.with_context(|| {
            format!("the ports of all {SLOTS} clusters are taken: remove some of `skiff clusters`")
        })
    }

    fn try_reserve(self) -> Option<Reservation> {
        let name = SocketAddr::from_abstract_name(format!("skiff-slot-{}", self.0)).ok()?;
        let _socket = UnixDatagram::bind_addr(&name).ok()?;
        let mut ports = (self.api_port()..).take(PORT_FLAGS.len());
        let is_free = ports.all(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok());
        is_free.then_some(Reservation { slot: self, _socket })
    }

    pub fn api_port(self) -> u16 {
        FIRST_PORT + u16::from(self.0) * 10
    }

    /// Returns the defaults of a named cluster. NodePorts get a loopback address of their own, because manifests choose their numbers.
    pub fn options(self) -> Vec<String> {
        let ports = PORT_FLAGS.iter().zip(self.api_port()..);
        let fixed = [
            "--listen=127.0.0.1",
            "--ingress-address=127.0.0.1",
            "--kubelet-port=0",
        ];
        ports
            .map(|(flag, port)| format!("--{flag}={port}"))
            .chain(fixed.map(str::to_owned))
            .chain([format!("--node-port-address=127.64.{}.1", self.0)])
            .collect()
    }

    /// Returns address ranges for a new cluster of root, because the host gets routes to them. Returns none if the host uses these ranges.
    pub fn range_options(self) -> Vec<String> {
        let second = 100 + self.0 % SLOTS;
        let both = Ipv4Net::new_assert(Ipv4Addr::new(10, second, 0, 0), 16);
        if HostRoutes::read()
            .unwrap_or_default()
            .overlap(both.into())
            .is_some()
        {
            return Vec::new();
        }
        vec![
            format!("--cluster-cidr=10.{second}.0.0/17"),
            format!("--service-cidr=10.{second}.128.0/17"),
        ]
    }
}

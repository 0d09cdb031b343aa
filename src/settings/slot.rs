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

use super::{Entry, FixedSettings, GivenSettings, Key, Layer, Source, record};
use crate::paths::{Paths, named};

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

/// Keeps other commands, of any user, from choosing a slot. A reservation must live until the cluster has
/// bound its ports.
struct Reservation {
    slot: Slot,
    /// An abstract socket: like a port, it belongs to the network namespace and ends with its process.
    _socket: UnixDatagram,
}

impl Slot {
    /// Reserves `preferred`, or else the first free slot that is not to be avoided.
    fn reserve(preferred: Option<Self>, avoided: &[Self]) -> Result<Reservation> {
        let others = (0..SLOTS).map(Self).filter(|slot| !avoided.contains(slot));
        let reserved = preferred.into_iter().chain(others).find_map(Self::try_reserve);
        reserved.with_context(|| {
            format!("the ports of all {SLOTS} clusters are taken: remove some of `skiff clusters`")
        })
    }

    fn try_reserve(self) -> Option<Reservation> {
        // A slot that cannot be bound, for whatever reason, is not free.
        let name = SocketAddr::from_abstract_name(format!("skiff-slot-{}", self.0)).ok()?;
        let _socket = UnixDatagram::bind_addr(&name).ok()?;
        let mut ports = (self.api_port()..).take(PORT_FLAGS.len());
        let is_free = ports.all(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok());
        is_free.then_some(Reservation { slot: self, _socket })
    }

    pub fn number(self) -> u8 {
        self.0
    }

    fn api_port(self) -> u16 {
        FIRST_PORT + u16::from(self.0) * 10
    }

    /// Returns the defaults of a named cluster. NodePorts get a loopback address of their own, because
    /// manifests choose their numbers.
    pub fn defaults(self) -> Layer {
        let ports = PORT_FLAGS.iter().zip(self.api_port()..);
        let mut defaults = layer(ports.map(|(flag, port)| (*flag, port.to_string())));
        defaults.extend(layer([
            ("listen", "127.0.0.1".into()),
            ("ingress-address", "127.0.0.1".into()),
            ("kubelet-port", "0".into()),
            ("node-port-address", format!("127.64.{}.1", self.0)),
        ]));
        defaults
    }

    /// Returns address ranges for a new cluster of root, because the host gets routes to them. Returns none
    /// if the host uses these ranges.
    fn ranges(self) -> Layer {
        let second = 100 + self.0 % SLOTS;
        let both = Ipv4Net::new_assert(Ipv4Addr::new(10, second, 0, 0), 16);
        // Routes that cannot be read show no overlap.
        let host = HostRoutes::read().unwrap_or_default();
        if host.overlap(both.into()).is_some() {
            return Layer::new();
        }
        layer([
            ("cluster-cidr", format!("10.{second}.0.0/17")),
            ("service-cidr", format!("10.{second}.128.0/17")),
        ])
    }
}

fn layer<'a>(values: impl IntoIterator<Item = (&'a str, String)>) -> Layer {
    let entry = |(name, value): (&str, String)| (name.to_owned(), Entry::new([value], Source::Slot));
    values.into_iter().map(entry).collect()
}

/// The slots that a cluster holds, as its record has them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Slots {
    pub slot: Option<Slot>,
    /// The slot whose address ranges the cluster keeps, even if its ports move.
    pub range_slot: Option<Slot>,
}

/// The slots of one start, and the defaults that follow from them.
#[derive(Default)]
pub struct Assignment {
    pub slots: Slots,
    pub defaults: Layer,
    _reservation: Option<Reservation>,
}

impl Assignment {
    /// Keeps the slots of the last start, and sets no default.
    pub fn unused(slots: Slots) -> Self {
        Self {
            slots,
            ..Self::default()
        }
    }

    /// Chooses the slot of a named cluster, or of one with `--port 0`. A cluster that runs keeps its slot
    /// unchecked.
    pub fn choose(paths: &Paths, given: &GivenSettings, mut slots: Slots, is_running: bool) -> Result<Self> {
        let is_named = paths.name().is_some();
        if !is_named && !given.values("port").is_some_and(is_any_port) {
            return Ok(Self::unused(slots));
        }
        let mut reservation = None;
        if !is_running {
            slots.slot = Some(reservation.insert(reserve(paths, slots.slot)?).slot);
        }
        let Some(slot) = slots.slot else {
            return Ok(Self::unused(slots));
        };
        let mut defaults = slot.defaults();
        if !is_named {
            defaults.retain(|name, _| name == "port");
        } else if needs_ranges(paths, given)? {
            defaults.extend(slot.ranges());
            slots.range_slot = Some(slot);
        }
        Ok(Self {
            slots,
            defaults,
            _reservation: reservation,
        })
    }
}

/// Whether an entry is the number of a port that a slot would choose.
pub fn is_port(key: &Key, entry: &Entry) -> bool {
    PORT_FLAGS.contains(&key.name.as_str()) || (key.name == "kubelet-port" && entry.values != ["off"])
}

/// Whether the values of `--port` ask for any free port.
pub fn is_any_port(values: &[String]) -> bool {
    matches!(values, [port] if port.parse() == Ok(0_u16))
}

/// Whether this is a new cluster of root, and no range is given.
fn needs_ranges(paths: &Paths, given: &GivenSettings) -> Result<bool> {
    let is_new = FixedSettings::read(&paths.data)?.is_none() && !paths.data.join("store").exists();
    let has_range = given.values("cluster-cidr").is_some() || given.values("service-cidr").is_some();
    Ok(is_new && nix::unistd::getuid().is_root() && !has_range)
}

/// Reserves the cluster's last slot or a new one. Stopped clusters of the same base directory keep theirs.
fn reserve(paths: &Paths, last: Option<Slot>) -> Result<Reservation> {
    // A slot that an unreadable record holds may be taken. Its cluster then gets new ports, with a warning.
    let avoided: Vec<_> = named::all_data_dirs(paths.base())
        .filter_map(|dir| record::slots(&dir).ok())
        .flat_map(|held| held.slot.into_iter().chain(held.range_slot))
        .collect();
    let reserved = Slot::reserve(last, &avoided)?;
    if last.is_some_and(|last| last != reserved.slot) {
        eprintln!("skiff: warning: the cluster's previous ports are in use, so it gets new ones");
    }
    Ok(reserved)
}

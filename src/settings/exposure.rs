//! Whether a cluster of `skiff up` is open to the network.
//!
//! One setting decides: `local-only`, whose value `false` is spelled `--lan`. Under `skiff up` its default is
//! `true`. That default is recorded too, so a record without the setting belongs to a cluster that a service
//! or an earlier release has run, and that has been open so far.

use std::net::IpAddr;

use anyhow::Result;

use super::{
    Entry, Key, Layer, Source,
    key::{LOCAL_ONLY, Need},
    layer::entries,
};

/// The decision on a cluster that has been open without `--lan`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transition {
    Closes,
    KeepsAddress,
    KeepsMachines,
}

impl Transition {
    /// Decides from the settings that the user has `chosen`, and only then asks for other machines.
    pub(super) fn decide(chosen: &Layer, has_other_machines: impl FnOnce() -> Result<bool>) -> Result<Self> {
        if entries(chosen).any(|(key, entry)| key.opens(entry) || key.names_this_machine(entry)) {
            Ok(Self::KeepsAddress)
        } else if has_other_machines()? {
            Ok(Self::KeepsMachines)
        } else {
            Ok(Self::Closes)
        }
    }

    /// Returns the line that tells the user.
    pub(super) fn notice(self) -> String {
        let reason = match self {
            Self::Closes => {
                return format!(
                    "this cluster now listens only on loopback; to open it to other machines, run {} and then {}",
                    skiff_support::remedy!("down"),
                    skiff_support::remedy!("up --lan")
                );
            }
            Self::KeepsAddress => "its settings name an address there",
            Self::KeepsMachines => "another machine has joined it",
        };
        format!("this cluster stays open to the network, because {reason}; --local-only closes it")
    }
}

/// Returns the default of `local-only` under `skiff up`.
pub(super) fn closed_by_default() -> Layer {
    let entry = Entry::new(["true".to_owned()], Source::Default);
    [(LOCAL_ONLY.to_owned(), entry)].into()
}

/// Returns the entry of `--lan`.
pub(super) fn lan(source: Source) -> Entry {
    Entry::new(["false".to_owned()], source)
}

/// Returns the entry of `local-only` if that closes the cluster.
pub(super) fn closing(settings: &Layer) -> Option<&Entry> {
    settings.get(LOCAL_ONLY).filter(|entry| entry.values == ["true"])
}

/// Whether the user has opened the cluster.
pub(super) fn has_lan(settings: &Layer) -> bool {
    entries(settings).any(|(key, entry)| key.is_lan(entry))
}

/// Makes a record keep its cluster as open as it is. `--lan` would lift the loopback addresses of a named
/// cluster, so those become chosen ones.
pub(super) fn keep_open(record: &mut Layer) {
    for (name, entry) in record.iter_mut() {
        if entry.source == Source::Slot && Key::named(name).is_some_and(|key| key.needs == Need::Address) {
            entry.source = Source::Flag;
        }
    }
    record.insert(LOCAL_ONLY.to_owned(), lan(Source::Flag));
}

impl Key {
    /// Whether an entry of this setting is `--lan`.
    pub(super) fn is_lan(&self, entry: &Entry) -> bool {
        self.name == LOCAL_ONLY && entry.values == ["false"] && entry.source != Source::Default
    }

    /// Whether an entry serves other machines, and so has no place in a closed cluster.
    pub(super) fn opens(&self, entry: &Entry) -> bool {
        match self.name.as_str() {
            "virtual-ip" | "load-balancer-pool" | "expose-registry" => {
                !self.arguments(&entry.values).is_empty()
            }
            "advertise" => has_network_address(entry),
            _ => self.needs == Need::Address && has_network_address(entry),
        }
    }

    /// Whether an entry says at which address of the network other machines find this one.
    pub(super) fn names_this_machine(&self, entry: &Entry) -> bool {
        ["advertise", "node-ip"].contains(&self.name.as_str()) && has_network_address(entry)
    }
}

fn has_network_address(entry: &Entry) -> bool {
    let mut addresses = entry.values.iter().map(|value| value.trim().parse::<IpAddr>());
    addresses.any(|address| address.is_ok_and(|ip| !ip.is_loopback()))
}

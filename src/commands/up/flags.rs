//! The flags of a start: the given ones, then the remembered ones, then those of its [`Slot`]. A named cluster remembers all its
//! flags, and the unnamed one those that keep ports closed.
//!
//! An option is a flag with its value, `--NAME=VALUE`, as [`monitor::arguments`] writes it.

use std::{net::IpAddr, path::Path};

use anyhow::{Context as _, Result, anyhow};
use serde::{Deserialize, Serialize};
use skiff_support::versioned::Format;

use super::slot::{Reservation, Slot};
use crate::{
    cli::UpArgs,
    cluster::FixedSettings,
    config::Invocation,
    monitor,
    paths::{Paths, named},
};

pub const FILE: &str = "up.json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "delete it, and give `skiff up` its flags again",
};
/// The flags that are not remembered here, because every cluster stores their values elsewhere.
const STORED: [&str; 6] = [
    "class-aliases",
    "cluster-cidr",
    "service-cidr",
    "cluster-domain",
    "node-name",
    "volume-dir",
];

/// The flags that choose the addresses to listen on. Without them, a cluster listens on all.
const ADDRESSES: [&str; 4] = [
    "listen",
    "node-port-address",
    "ingress-address",
    "kubelet-address",
];
const LOCAL_ONLY: &str = "--local-only";

/// The last start that did not fail.
#[derive(Default, Serialize, Deserialize)]
struct LastStart {
    slot: Option<Slot>,
    /// The slot whose address ranges the cluster keeps, even if its ports move.
    range_slot: Option<Slot>,
    /// The options that the user chose.
    options: Vec<String>,
}

impl LastStart {
    fn read(data: &Path) -> Result<Self> {
        Ok(FORMAT.read(&data.join(FILE))?.unwrap_or_default())
    }

    /// Saves the record. A failure is only a warning, because a cluster must start on a full disk.
    fn save(&self, data: &Path) {
        if let Err(error) = skiff_control::pki::write_private(&data.join(FILE), &FORMAT.encode(self)) {
            eprintln!(
                "skiff: warning: cannot remember the flags: {}",
                skiff_support::chain(&error)
            );
        }
    }
}

pub struct Flags {
    pub args: UpArgs,
    next: LastStart,
    last_options: Vec<String>,
    _reservation: Option<Reservation>,
}

/// The state of the cluster that `skiff up` is about to start.
#[derive(Clone, Copy, PartialEq)]
pub enum Start {
    /// The cluster already runs, and keeps its slot unchecked.
    Running,
    Stopped,
    /// The cluster is stopped, and its remembered flags are dropped.
    ForgetFlags,
}

impl Flags {
    /// Completes the given flags with the remembered ones and those of the slot.
    pub fn resolve(paths: &Paths, args: &UpArgs, invocation: &Invocation, start: Start) -> Result<Self> {
        let is_running = start == Start::Running;
        let is_named = invocation.cli.cluster.is_some();
        let mut last = LastStart::read(&paths.data)?;
        if start == Start::ForgetFlags {
            last.options.clear();
        }
        // Options from the shared configuration file are not remembered, so that a setting can be withdrawn.
        let is_shared = |option: &String| {
            is_named && !invocation.is_typed("config") && !invocation.is_typed(flag(option))
        };
        let (shared, mut chosen): (Vec<_>, Vec<_>) =
            given_options(args, invocation).into_iter().partition(is_shared);
        let mut left_out = absent_from(&chosen, last.options.clone());
        if args.node.local_only {
            left_out.retain(|option| !is_network_address(option));
        } else if invocation.sets(flag(LOCAL_ONLY)) {
            // The configuration file turns it off.
            left_out.retain(|option| option != LOCAL_ONLY);
        }
        let (kept, dropped): (Vec<_>, Vec<_>) = left_out
            .into_iter()
            .partition(|option| is_named || closes_ports(option));
        if !is_named && !is_running {
            report_changes(&kept, &dropped)?;
        }
        let has_kept = !kept.is_empty();
        chosen.extend(kept);

        let needs_slot = is_named || args.server.port == 0;
        let reservation = match needs_slot && !is_running {
            true => Some(reserve(paths, last.slot, is_named)?),
            false => None,
        };
        let slot = reservation.as_ref().map(|reserved| reserved.slot).or(last.slot);
        let mut defaults = match slot {
            Some(slot) if is_named => slot.options(),
            Some(slot) if needs_slot => vec![format!("--port={}", slot.api_port())],
            _ => Vec::new(),
        };
        if is_named && needs_ranges(paths, args)? {
            defaults.extend(slot.into_iter().flat_map(Slot::range_options));
            last.range_slot = slot;
        }
        let mut all: Vec<_> = chosen
            .iter()
            .filter(|option| *option != "--port=0")
            .cloned()
            .collect();
        all.extend(absent_from(&all, [shared, defaults].concat()));
        all.push(format!("--timeout={}", args.timeout));
        let first_line = |error: clap::Error| {
            let text = error.to_string();
            let line = text.trim_start_matches("error: ").lines().next();
            anyhow!("{}", line.unwrap_or_default())
        };
        let args = match needs_slot || has_kept {
            true => UpArgs::of(&all)
                .map_err(first_line)
                .context("add the remembered flags (--forget-flags drops them)")?,
            false => args.clone(),
        };
        chosen.retain(|option| !STORED.contains(&flag(option)));
        Ok(Self {
            args,
            last_options: last.options,
            next: LastStart {
                slot,
                range_slot: last.range_slot,
                options: chosen,
            },
            _reservation: reservation,
        })
    }

    /// Runs `start`, and records the flags for the next start unless it fails. The flags are saved beforehand, because the cluster comes up
    /// even if this command is interrupted.
    pub fn remember<T>(&self, paths: &Paths, start: impl FnOnce() -> Result<T>) -> Result<T> {
        self.next.save(&paths.data);
        let started = start();
        if started.is_err() {
            // A failed start may leave a cluster behind, and its next start must not open what this one had closed.
            let mut options = self.next.options.clone();
            options.retain(|option| closes_ports(option) && !is_network_address(option));
            let mut earlier = absent_from(&options, self.last_options.clone());
            earlier.retain(|option| !self.args.node.local_only || !is_network_address(option));
            options.extend(earlier);
            LastStart { options, ..self.next }.save(&paths.data);
        }
        started
    }
}

/// Returns the options that were typed or come from the configuration file.
pub fn given_options(args: &UpArgs, invocation: &Invocation) -> Vec<String> {
    let mut options = monitor::arguments(args);
    // The monitor's command line leaves this default out, but it must override a remembered value.
    options.extend(absent_from(&options, vec!["--proxy-mode=auto".into()]));
    options.retain(|option| invocation.sets(flag(option)));
    options
}

fn flag(option: &str) -> &str {
    option
        .trim_start_matches('-')
        .split('=')
        .next()
        .unwrap_or_default()
}

/// Returns the options among `others` whose flag `options` does not set.
fn absent_from(options: &[String], mut others: Vec<String>) -> Vec<String> {
    others.retain(|other| options.iter().all(|option| flag(option) != flag(other)));
    others
}

/// Returns the address of an option that chooses one to listen on.
fn listen_address(option: &str) -> Option<IpAddr> {
    let (_, value) = option
        .split_once('=')
        .filter(|_| ADDRESSES.contains(&flag(option)))?;
    value.parse().ok()
}

fn is_network_address(option: &str) -> bool {
    listen_address(option).is_some_and(|address| !address.is_loopback())
}

/// Whether a start without this option would open a port that the option keeps closed.
fn closes_ports(option: &str) -> bool {
    [LOCAL_ONLY, "--kubelet-port=off"].contains(&option)
        || listen_address(option).is_some_and(|address| !address.is_unspecified())
}

/// Tells the user which options of the previous start the unnamed cluster keeps, and which it drops.
fn report_changes(kept: &[String], options: &[String]) -> Result<()> {
    if !kept.is_empty() {
        eprintln!(
            "skiff: keeping {} from the previous start; --forget-flags drops it",
            kept.join(" ")
        );
    }
    let defaults = monitor::arguments(&UpArgs::of(&[])?);
    let dropped: Vec<_> = options
        .iter()
        .filter(|option| !defaults.contains(option))
        .cloned()
        .collect();
    if !dropped.is_empty() {
        eprintln!(
            "skiff: warning: the previous start had {}, and this one does not; keep flags in the configuration file",
            dropped.join(" ")
        );
    }
    Ok(())
}

/// Warns if the last `skiff up` kept ports closed that `skiff install` would open, because services take no remembered flags.
pub fn warn_about_opened_ports(paths: &Paths, invocation: &Invocation) {
    // The services do not need the record, so a damaged one must not stop their installation.
    let mut dropped = LastStart::read(&paths.data).unwrap_or_default().options;
    dropped.retain(|option| closes_ports(option) && !invocation.sets(flag(option)));
    if !dropped.is_empty() {
        eprintln!(
            "skiff: warning: `skiff up` ran this cluster with {}; the services open those ports to the network unless you repeat that",
            dropped.join(" ")
        );
    }
}

/// Whether this is a new cluster of root, and no range is given.
fn needs_ranges(paths: &Paths, args: &UpArgs) -> Result<bool> {
    let is_new = FixedSettings::read(&paths.data)?.is_none() && !paths.data.join("store").exists();
    Ok(is_new
        && nix::unistd::getuid().is_root()
        && args.server.cluster_cidr.or(args.server.service_cidr).is_none())
}

/// Reserves the cluster's last slot or a new one. Stopped clusters of the same data directory keep theirs.
fn reserve(paths: &Paths, last: Option<Slot>, is_named: bool) -> Result<Reservation> {
    let base = named::base(&paths.data)
        .filter(|_| is_named)
        .unwrap_or(&paths.data);
    let dirs = named::names(base)
        .into_iter()
        .map(|name| named::data_dir(base, &name));
    let avoided: Vec<_> = dirs
        .chain([base.to_owned()])
        .filter_map(|dir| LastStart::read(&dir).ok())
        .flat_map(|start| start.slot.into_iter().chain(start.range_slot))
        .collect();
    let reserved = Slot::reserve(last, &avoided)?;
    if last.is_some_and(|last| last != reserved.slot) {
        eprintln!("skiff: warning: the cluster's previous ports are in use, so it gets new ones");
    }
    Ok(reserved)
}

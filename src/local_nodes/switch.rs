//! Starts and configures the switch.

use std::{net::Ipv4Addr, time::Duration};

use anyhow::{Context as _, Result};
use skiff_control::Component;
use skiff_node_agent::{
    Stage,
    lan::{self, SwitchConfig},
};

use super::options;
use crate::{
    logging,
    monitor::{self, launch::Launch, notify, retired},
    paths::{Paths, names},
    process::{self, Process, SWITCH, SWITCH_MONITOR},
    settings::FixedSettings,
    topology::{Layout, Node, State, network},
};

/// Starts the switch and its monitor unless both run this version, and waits until it serves. The state must
/// have been saved.
pub fn ensure(cluster: &Paths, timeout: Duration) -> Result<()> {
    let [supervisor, switch] = process::SWITCH_ROLES.map(|role| process::surviving(&cluster.run, role));
    if let Some(supervisor) = supervisor {
        if switch.is_some()
            && !supervisor.is_outdated()
            && lan::sync(&cluster.run.join(names::SWITCH_SOCKET)).is_ok()
        {
            return Ok(());
        }
        monitor::end_outdated(&cluster.run, supervisor, SWITCH);
    }
    Launch::switch(cluster)?.wait(Some(timeout))
}

/// Stops the switch, and with it the network.
pub fn stop(cluster: &Paths) {
    for role in [SWITCH_MONITOR, SWITCH] {
        process::running(&cluster.run, role).for_each(|process| process.end(monitor::STOP_TIMEOUT));
    }
    retired::end_all(&cluster.run, SWITCH);
}

/// Runs the switch in this process.
pub fn run(cluster: &Paths) -> Result<()> {
    logging::start();
    let state = || State::read(&cluster.run)?.context("the cluster is down");
    let settings = state()?.settings()?;
    // The switch records itself, because its monitor may have been killed before doing so.
    Process::record_current(&cluster.run, SWITCH)?;
    let fixed = FixedSettings::read(&cluster.data)?.unwrap_or_default();
    let layout = Layout::load(cluster)?;
    let nodes = Node::all(cluster);
    let processes = nodes.iter().flat_map(|node| {
        ["server", "agent"].map(|role| Some((node.id.0, node.process(role)?.pid().cast_unsigned())))
    });
    let mut ingress = options::ingress(&settings);
    if settings.server.disable.contains(&Component::Ingress) {
        ingress.http_port = None;
        ingress.https_port = None;
    }
    let mut agent = crate::node::agent_config(cluster, &settings.node, &fixed);
    agent.registries = crate::private_registry::read(settings.node.private_registry.as_deref())?;
    let config = SwitchConfig {
        holders_file: cluster.data.join(names::PUBLISHED_PORTS),
        registries: agent.unverified_registries(),
        dir: cluster.run.join(process::SWITCH_DIR),
        socket: cluster.run.join(names::SWITCH_SOCKET),
        kubeconfig: cluster.admin_kubeconfig(),
        context: skiff_control::pki::CLUSTER.into(),
        range: layout.range,
        subnet: layout.subnet,
        cluster_cidr: fixed.cluster_cidr.v4,
        service_cidr: fixed.service_cidr.v4,
        egress: settings.node.egress.mode(),
        resolv_conf: settings.node.resolv_conf(),
        api_port: layout.api_port,
        api_addresses: options::api_addresses(&settings),
        ingress,
        restart: retired::config(&cluster.run, SWITCH, settings.node.drain_timeout),
        mapped_ports: layout.mapped_ports(),
        balancer_address: settings
            .node
            .loopback_address()
            .unwrap_or(Ipv4Addr::LOCALHOST.into()),
        shares_loopback: layout.profiles.is_empty(),
        loopback_ports: settings.node.loopback_ports(),
        node_port_addresses: settings.node.node_port_address,
        processes: processes.flatten().collect(),
        agent_dirs: nodes.iter().map(|node| node.paths.run.join("agent")).collect(),
    };
    let load = || match layout.subnet {
        Some(_) => Ok((state()?.topology, network::directory(cluster)?)),
        None => Ok((state()?.topology, lan::Directory::default())),
    };
    lan::run(config, &load, &|stage| match stage {
        Stage::Running => Ok(notify::ready()?),
        Stage::Retired => retired::record_current(&cluster.run, SWITCH),
        Stage::Alone => {
            retired::end_all(&cluster.run, SWITCH);
            Ok(())
        }
        Stage::Locked => Ok(()),
    })
}

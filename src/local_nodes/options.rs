//! Divides the settings of `skiff up` between the switch and the nodes.

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    os::fd::OwnedFd,
};

use anyhow::{Result, anyhow, ensure};
use skiff_node_agent::{IngressConfig, Protocol, listen_cause};

use crate::{
    settings::{Egress, Settings, values},
    topology::{Layout, NodeId},
};

/// Refuses the flags that cannot apply to several nodes on one machine.
pub fn check(Settings { server, node, .. }: &Settings) -> Result<()> {
    for (flag, is_given) in [
        ("--node-name", node.node_name.is_some()),
        ("--node-ip", node.node_ip.is_some()),
        ("--kubelet-address", node.kubelet.config().address.is_some()),
        ("--egress masquerade", node.egress == Egress::Masquerade),
        // All clients have the router's address, so the Ingress would trust either none or all of them.
        (
            "--ingress-trusted-proxy",
            !node.ingress.config().trusted_proxies.is_empty(),
        ),
        ("--advertise", server.advertise.is_some()),
        ("--virtual-ip", server.virtual_ip.is_some()),
        ("--load-balancer-pool", server.load_balancer_pool.is_some()),
    ] {
        ensure!(
            !is_given,
            "{flag} does not work with several nodes on one machine, which get their names and addresses in a private network"
        );
    }
    if server.cluster_cidr.is_some_and(|range| range.v6.is_some()) {
        eprintln!(
            "skiff: warning: several nodes on one machine have only IPv4 addresses, so IPv6 stays within the cluster"
        );
    }
    Ok(())
}

/// Refuses the profiles with which a stopped cluster could not start, which would otherwise show only in a
/// log.
pub fn check_profiles(settings: &Settings, layout: &Layout) -> Result<()> {
    for (id, profile) in &layout.profiles {
        crate::node::check_labels(profile.labels.keys())?;
        for_node(settings, layout, *id)?;
    }
    // The sockets stay open until the end, so that two mappings of one port are found too.
    let mut sockets = Vec::new();
    for mapped in layout.mapped_ports() {
        let listen = mapped.listen;
        ensure!(
            !settings.node.local_only || listen.ip().is_loopback(),
            "the mapped port {listen} would be open to the network, but the cluster is closed to it; pass --lan to open it"
        );
        let overlaps = |api: &SocketAddr| {
            let is_anywhere = api.ip().is_unspecified() || listen.ip().is_unspecified();
            api.port() == listen.port() && (is_anywhere || api.ip() == listen.ip())
        };
        ensure!(
            matches!(mapped.protocol, Protocol::Udp) || !api_addresses(settings).iter().any(overlaps),
            "the mapped port {listen} is the port of the API"
        );
        let bound = match mapped.protocol {
            Protocol::Udp => UdpSocket::bind(listen).map(OwnedFd::from),
            Protocol::Tcp => TcpListener::bind(listen).map(OwnedFd::from),
        };
        sockets.push(bound.map_err(|error| {
            let cause = listen_cause(&error, listen.port());
            anyhow!("cannot listen on the mapped port {listen}: {cause}")
        })?);
    }
    Ok(())
}

/// Returns the machine's addresses of the API. The kubeconfig always names 127.0.0.1.
pub fn api_addresses(Settings { server, node, .. }: &Settings) -> Vec<SocketAddr> {
    let covers_loopback = server.listen.is_unspecified() || server.listen == Ipv4Addr::LOCALHOST;
    let api = (!covers_loopback).then_some(server.port);
    let forwarder = node.forwarder_port.filter(|port| *port != 0);
    let on_loopback = |port| (Ipv4Addr::LOCALHOST, port).into();
    let loopback = api.into_iter().chain(forwarder).map(on_loopback);
    loopback.chain([(server.listen, server.port).into()]).collect()
}

/// Returns the Ingress settings with the machine's default ports. The nodes use the same ports, so that
/// redirects lead to the right one.
pub fn ingress(settings: &Settings) -> IngressConfig {
    let lowest = skiff_node_agent::lowest_unprivileged_port();
    let permitted = |port: u16| {
        if nix::unistd::getuid().is_root() || port >= lowest {
            port
        } else {
            8000 + port
        }
    };
    let mut config = settings.node.ingress.config();
    config.http_port.get_or_insert(permitted(80));
    config.https_port.get_or_insert(permitted(443));
    config
}

/// Returns the settings of a node's monitor.
pub fn for_node(cluster: &Settings, layout: &Layout, id: NodeId) -> Result<Settings> {
    let mut settings = match layout.profiles.get(&id) {
        Some(profile) if !profile.settings.is_empty() => cluster.with(&profile.settings)?,
        _ => cluster.clone(),
    };
    let Settings { server, node, .. } = &mut settings;
    let address = Some(layout.address(id).into());
    let listen = std::mem::replace(&mut server.listen, Ipv4Addr::UNSPECIFIED.into());
    if !listen.is_unspecified() {
        server.tls_san.push(listen.to_string());
    }
    if layout.subnet.is_some() {
        server
            .tls_san
            .extend([layout.name(id), layout.published_address(id).to_string()]);
    }
    server.advertise = address;
    node.node_ip = address;
    node.node_name = Some(layout.name(id));
    if let Some(profile) = layout.profiles.get(&id) {
        for (key, value) in &profile.labels {
            let label = values::label(&format!("{key}={value}"));
            node.node_label
                .push(label.map_err(|fault| anyhow!("the label {key:?}: {fault}"))?);
        }
        for text in &profile.taints {
            let taint = text.parse::<skiff_node_agent::Taint>();
            node.node_taint
                .push(taint.map_err(|fault| anyhow!("the taint {text:?}: {fault}"))?);
        }
    }
    // The switch opens the machine's ports, and reaches its loopback.
    node.local_only = false;
    node.host_loopback_port.clear();
    node.node_port_address.clear();
    node.egress = Egress::Auto;
    node.ingress.listen_everywhere(&ingress(cluster));
    if let Some(dir) = &mut node.volume_dir {
        dir.push(id.to_string());
    }
    let machine_port = std::mem::replace(&mut server.port, layout.api_port);
    if !layout.members[&id].is_server || machine_port != server.port {
        // With the machine's port on the forwarder, the kubeconfig also works under `skiff exec` on this
        // node.
        node.forwarder_port = Some(machine_port);
    }
    if id != NodeId::FIRST {
        server.manifests = None;
        if let Some(log) = &mut server.audit_log_path
            && log.as_os_str() != "-"
        {
            log.as_mut_os_string().push(format!(".{id}"));
        }
    }
    // The usual kubelet port is free within a node, and a random port could hide a port of the machine's
    // loopback.
    node.kubelet.prefer_usual_port();
    Ok(settings)
}

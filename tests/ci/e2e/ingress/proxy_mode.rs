//! `--proxy-mode`.

use std::{fs::File, net::UdpSocket, process::Command, time::Duration};

use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, setns};
use rustix::process::Signal;
use serde_json::json;
use skiff_tests::{Host, Lan, Role, User, eventually, run, shell_pod, web_deployment};

use crate::{has, same};

skiff_tests::cases! {
    ordinary: services_work_in_both_modes_and_a_switch_leaves_nothing_in_the_kernel;
}

/// Binds a socket in the network namespace of the container whose command line contains `command`.
fn socket_in(node: &Host, command: &str, port: u16) -> Result<UdpSocket> {
    let containers = node.processes_with(Role::Container);
    let process = containers
        .iter()
        .find(|process| process.command.contains(command));
    let namespace = File::open(format!("/proc/{}/ns/net", process.context("the container")?.pid))?;
    let bind = move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        let socket = UdpSocket::bind(("0.0.0.0", port))?;
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        Ok(socket)
    };
    std::thread::spawn(bind).join().expect("binding does not panic")
}

/// Lists the nftables table of Services in the node namespace.
fn kernel_rules(node: &Host) -> Result<String> {
    let agent = node.processes_with(Role::Agent).pop().context("the agent")?;
    let netns = node.run_dir().join("agent/network/node-netns");
    let enter = format!("--net=/proc/{}/root{}", agent.pid, netns.display());
    run(Command::new("nsenter").args([&enter, "nft", "list", "table", "ip", "skiff-services"]))?.succeeds()
}

fn services_work_in_both_modes_and_a_switch_leaves_nothing_in_the_kernel(user: User) -> Result<()> {
    const UDP_PORT: u16 = 5353;
    let lan = Lan::new()?;
    let node = lan.host(user)?;
    node.serve("")?;
    node.join(&node, "")?;
    let ns = node.namespace()?;
    let image = node.image("v1")?;
    let mut service = super::service("web");
    service["spec"]["ports"] = json!([{"name": "http", "port": 80, "targetPort": "http"}, {"name": "udp", "port": UDP_PORT, "protocol": "UDP"}]);
    ns.apply(&[
        web_deployment("web", &image, 1),
        service,
        shell_pod("client", &image, "exec sleep 1000"),
    ])?;
    ns.wait_rolled_out("web")?;
    let client_ip = ns.wait_ready("client")?.status.and_then(|status| status.pod_ip);
    let cluster_ip = ns.cluster_address("web")?.ip();
    let client = socket_in(&node, "sleep", 0)?;
    let backend = socket_in(&node, "httpd", UDP_PORT)?;

    for (round, mode) in ["auto", "userspace", "auto"].into_iter().enumerate() {
        if round > 0 {
            node.end("agent", Signal::TERM)?;
            node.join(&node, format!("--proxy-mode {mode}"))?;
        }
        let in_kernel = mode == "auto";
        eventually("the kernel's rules", || {
            same(kernel_rules(&node)?.contains("dnat"), in_kernel)
        })?;
        eventually("the Service", || {
            has(
                &ns.kubectl("exec client -- wget -q -O - http://web/").succeeds()?,
                &["Hello from web-"],
            )
        })?;
        // One UDP flow spans the first switch. Only the kernel path keeps its source port.
        if round < 2 {
            eventually("the flow to take this path", || {
                client.send_to(b"ping", (cluster_ip, UDP_PORT))?;
                let (_, from) = backend.recv_from(&mut [0; 8])?;
                same(&Some(from.ip().to_string()), &client_ip)?;
                same(from.port() == client.local_addr()?.port(), in_kernel)
            })?;
        }
    }
    Ok(())
}

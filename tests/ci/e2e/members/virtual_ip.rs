//! The API's virtual IP.

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::json;
use skiff_tests::{API_PORT, Host, Lan, User, eventually};

use crate::{has, same};

skiff_tests::cases! {
    root:
        the_virtual_ip_moves_when_its_holder_is_killed_cut_off_frozen_or_stopped,
        the_virtual_ip_belongs_to_no_node_and_no_service,
        a_restored_copy_announces_the_addresses_of_its_original_only_once_it_is_confirmed;
    ordinary:
        a_rootless_server_refuses_a_virtual_ip;
}

const ADDRESS: &str = "192.168.50.210";

fn url() -> String {
    format!("https://{ADDRESS}:{API_PORT}")
}

fn holds(host: &Host) -> Result<bool> {
    announces(host, ADDRESS)
}

fn announces(host: &Host, address: &str) -> Result<bool> {
    let list = host.link().netns().ip("-4 -o address show dev eth0")?;
    Ok(list.contains(&format!(" {address}/32 ")))
}

/// Waits until `holder` has the address and `client` is served there. `former` must have lost it first.
fn moves(former: &Host, holder: &Host, client: &Host) -> Result<()> {
    eventually("the new holder", || same(holds(holder)?, true))?;
    ensure!(!holds(former)?, "{} still has the address", former.name());
    let get = format!("--server {} --request-timeout 2s get namespace default", url());
    eventually("an answer", || client.kubectl(get.as_str()).succeeds().map(drop))
}

fn the_virtual_ip_moves_when_its_holder_is_killed_cut_off_frozen_or_stopped(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let leader = lan.host(user)?;
    let one = lan.host(user)?;
    let two = lan.host(user)?;
    // The leader lacks the flag.
    leader.serve("")?;
    let token = leader.skiff("token --server").succeeds()?;
    one.serve([
        "--virtual-ip",
        ADDRESS,
        "--join",
        &leader.url(),
        "--token",
        token.trim(),
    ])?;
    moves(&leader, &one, &leader)?;
    two.serve(["--virtual-ip", ADDRESS, "--join", &url(), "--token", token.trim()])?;

    one.end("server", Signal::KILL)?;
    moves(&one, &two, &leader)?;
    one.serve(["--virtual-ip", ADDRESS])?;

    two.link().part_from(leader.link())?;
    two.link().part_from(one.link())?;
    moves(&two, &one, &leader)?;
    two.link().rejoin()?;
    eventually("the server's return", || {
        two.kubectl("get namespace default").succeeds()
    })?;

    one.signal("server", Signal::STOP)?;
    let moved = moves(&one, &two, &leader);
    one.signal("server", Signal::CONT)?;
    moved?;
    eventually("the server's return", || {
        one.kubectl("get namespace default").succeeds()
    })?;
    ensure!(!holds(&one)?, "a resumed server took the address back");

    two.end("server", Signal::TERM)?;
    ensure!(!holds(&two)?, "a stopped server left the address behind");
    moves(&two, &one, &leader)?;
    let status = leader.skiff("status");
    has(&status.stdout, &[ADDRESS, "held by server 2"])?;
    has(&status.fails(1)?, &["not healthy", "QuorumAtRisk"])
}

fn the_virtual_ip_belongs_to_no_node_and_no_service(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let worker = lan.host(user)?;
    let refusal = |address: &str| server.skiff(["server", "--virtual-ip", address]).fails(1);
    has(&refusal(&server.address().to_string())?, &["already has"])?;
    has(&refusal("192.168.77.1")?, &["no interface"])?;
    // This address stands for another program's floating address.
    server
        .link()
        .netns()
        .ip("address add 192.168.50.211/32 dev eth0 valid_lft 600 preferred_lft 600")?;
    has(&refusal("192.168.50.211")?, &["already has"])?;

    let flag = format!("--virtual-ip={ADDRESS}");
    has(
        &server
            .skiff(["install", "server", "--dry-run", &flag])
            .succeeds()?,
        &[&flag],
    )?;
    ensure!(!holds(&server)?, "a dry run added the address");

    let config = server.home().join("config.yaml");
    std::fs::write(&config, format!("virtual-ip: {ADDRESS}\n"))?;
    server.serve(format!("--config {}", config.display()))?;
    moves(&worker, &server, &server)?;
    has(&server.skiff("kubeconfig").succeeds()?, &[&url()])?;
    has(
        &server.skiff("token create --print-join-command").succeeds()?,
        &[&url()],
    )?;

    // On the holder, the route to the virtual IP has that address as its source.
    let token = server.skiff("token").succeeds()?;
    for host in [&server, &worker] {
        let options = host.node_options().join(" ");
        host.start(format!(
            "agent --join {} --token {} {options}",
            url(),
            token.trim()
        ))?;
    }
    server.wait_nodes_ready(&[&server, &worker])?;
    let addresses = server
        .kubectl("get nodes -o jsonpath={.items[*].status.addresses}")
        .succeeds()?;
    has(&addresses, &[&server.address().to_string()])?;
    ensure!(!addresses.contains(ADDRESS), "{addresses}");

    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "claim"},
        "spec": {"externalIPs": [ADDRESS], "ports": [{"port": 80}]},
    });
    let created = server.kubectl_with_input("-n default create -f -", service.to_string());
    has(&created.fails(1)?, &["is the virtual IP"])
}

fn a_restored_copy_announces_the_addresses_of_its_original_only_once_it_is_confirmed(
    user: User,
) -> Result<()> {
    const POOL: &str = "192.168.50.200";
    let lan = Lan::new()?;
    let original = lan.host(user)?;
    let copy = lan.host(user)?;
    let options = original.node_options().join(" ");
    original
        .up(format!(
            "{options} --virtual-ip {ADDRESS} --load-balancer-pool {POOL}"
        ))
        .succeeds()?;
    original
        .kubectl("-n default create service loadbalancer web --tcp 8081")
        .succeeds()?;
    eventually("the pool's address", || same(announces(&original, POOL)?, true))?;
    let backup = original.home().join("cluster.backup").display().to_string();
    original.skiff(["backup", &backup]).succeeds()?;

    copy.skiff(["restore", &backup]).succeeds()?;
    copy.up(copy.node_options()).succeeds()?;
    eventually("the refusal of the pool's address", || {
        has(
            &copy.kubectl("-n default describe service web").succeeds()?,
            &["AddressNotAnnounced", "skiff server confirm-restore"],
        )
    })?;
    same((holds(&copy)?, announces(&copy, POOL)?), (false, false))?;
    has(&copy.skiff("status").succeeds()?, &[ADDRESS, "no known holder"])?;
    // The original would accept the copy's credentials.
    for command in ["kubeconfig", "token create --print-join-command"] {
        let printed = copy.skiff(command).succeeds()?;
        ensure!(
            !printed.contains(ADDRESS),
            "skiff {command} leads to the original"
        );
    }

    original.skiff("down").succeeds()?;
    copy.skiff("server confirm-restore --yes").succeeds()?;
    moves(&original, &copy, &copy)?;
    eventually("the pool's address", || same(announces(&copy, POOL)?, true))?;
    eventually("the virtual IP in the kubeconfig", || {
        has(&copy.skiff("kubeconfig").succeeds()?, &[&url()])
    })
}

fn a_rootless_server_refuses_a_virtual_ip(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    for command in ["server", "up --lan", "install server --dry-run"] {
        has(
            &host.skiff(format!("{command} --virtual-ip {ADDRESS}")).fails(1)?,
            &["only root"],
        )?;
    }
    Ok(())
}

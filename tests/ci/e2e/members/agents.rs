//! Nodes whose server dies.

use std::time::Instant;

use anyhow::Result;
use rustix::process::Signal;
use serde_json::json;
use skiff_objects::PodFacts as _;
use skiff_tests::{Host, Lan, User, eventually, pod, shell_pod};

use crate::has;

skiff_tests::cases! {
    ordinary:
        nodes_and_their_streams_go_on_when_the_server_they_joined_is_killed,
        a_follower_reaches_a_node_that_is_connected_to_another_follower;
}

/// Three hosts with a member each.
pub fn members(lan: &Lan, user: User) -> Result<[Host; 3]> {
    let hosts = [lan.host(user)?, lan.host(user)?, lan.host(user)?];
    hosts[0].serve("")?;
    let token = hosts[0].skiff("token --server").succeeds()?;
    for host in &hosts[1..] {
        host.serve(["--join", &hosts[0].url(), "--token", token.trim()].as_slice())?;
    }
    Ok(hosts)
}

fn a_follower_reaches_a_node_that_is_connected_to_another_follower(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let [leader, second, third] = members(&lan, user)?;
    let node = lan.host(user)?;
    node.join(&second, "")?;
    leader.wait_nodes_ready(&[&node])?;
    let health = format!("/api/v1/nodes/{}/proxy/healthz", node.name());
    eventually("the node's answer", || {
        third.kubectl(["get", "--raw", &health]).succeeds()
    })
    .map(drop)
}

fn nodes_and_their_streams_go_on_when_the_server_they_joined_is_killed(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let [first, second, third] = members(&lan, user)?;
    let node = lan.host(user)?;
    node.join(&first, "")?;
    second.wait_nodes_ready(&[&node])?;
    let namespace = second.namespace()?;
    let image = second.image("v1")?;
    namespace.apply(&[shell_pod("talker", &image, "echo hello; sleep 1000")])?;
    namespace.wait_pod("talker", "runs", |pod| pod.phase() == "Running")?;
    let log = |through: &Host| through.kubectl(["-n", namespace.name(), "logs", "talker"].as_slice());
    // The node is connected to one member; its streams are reached through each.
    for through in [&first, &second, &third] {
        eventually("the pod's log", || has(&log(through).succeeds()?, &["hello"]))?;
    }
    first.end("server", Signal::KILL)?;
    let killed = Instant::now();
    eventually("another server", || {
        has(&node.last_words(), &["using another API server"])
    })?;
    println!(
        "the agent uses another server {:?} after its own was killed",
        killed.elapsed()
    );
    for through in [&second, &third] {
        eventually("the pod's log through another server", || {
            has(&log(through).succeeds()?, &["hello"])
        })?;
    }
    // The node gets its work from the other members.
    namespace.apply(&[shell_pod("later", &image, "echo later")])?;
    has(&namespace.wait_succeeded("later")?, &["later"])?;
    // Without a quorum nothing new is decided, and running pods continue.
    let container = json!({"name": "web", "image": image});
    namespace.apply(&[pod(
        "web",
        json!({"hostNetwork": true, "containers": [container]}),
    )])?;
    let asks = || {
        node.run("curl", "-sS --max-time 5 http://127.0.0.1:8080/")?
            .succeeds()
    };
    eventually("the pod's answer", asks)?;
    second.end("server", Signal::KILL)?;
    eventually("writes to be refused", || {
        let write = ["create", "configmap", "refused", "--request-timeout=5s"];
        third.kubectl(write.as_slice()).fails(1)
    })?;
    asks()?;
    second.serve("")?;
    // Once the node is revoked, its connections are closed and new ones are refused.
    third
        .skiff(["server", "revoke-node", node.name()].as_slice())
        .succeeds()?;
    eventually("the node's tunnel to end", || {
        has(&log(&second).fails(1)?, &["is not connected"])
    })
}

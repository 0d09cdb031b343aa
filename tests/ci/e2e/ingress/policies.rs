//! NetworkPolicies against the built-in Ingress.

use anyhow::{Context as _, Result};
use serde_json::json;
use skiff_tests::{Lan, User, eventually};

use super::{admitting, controller, curl, web};
use crate::{has, nodes::RELAY_PORT};

skiff_tests::cases! {
    ordinary:
        a_policy_holds_against_the_ingress_of_any_node;
}

fn a_policy_holds_against_the_ingress_of_any_node(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let near = lan.host(user)?;
    let far = lan.host(user)?;
    near.up(near.node_options()).succeeds()?;
    far.join(&near, "")?;
    near.wait_nodes_ready(&[&near, &far])?;
    let ns = near.namespace()?;
    ns.apply(&web(&near, "web", &far)?)?;
    ns.kubectl("create ingress web --rule web.test/*=web:80")
        .succeeds()?;
    let all_answer = |answer: &str| {
        [&near, &far].into_iter().try_for_each(|node| {
            eventually(answer, || {
                has(&curl(&near, node, "http://web.test/", &[])?, &[answer])
            })
        })
    };
    all_answer("Hello from web-")?;

    // A pod of the namespace with the controller's label is not the controller.
    ns.apply(&[admitting(&[json!({"podSelector": controller()["podSelector"]})])])?;
    all_answer("HTTP/1.1 502")?;
    let why = near.skiff(format!("why ingress/web -n {}", ns.name())).stdout;
    has(&why, &["BlockedByPolicy", "NetworkPolicy only"])?;
    let patch = why
        .split_once(" -p '")
        .and_then(|(_, rest)| rest.split_once('\''));
    let (patch, _) = patch.context("no patch")?;
    ns.kubectl(["patch", "networkpolicy", "only", "--type", "json", "-p", patch])
        .succeeds()?;
    all_answer("Hello from web-")?;
    ns.apply(&[admitting(&[])])?;
    all_answer("HTTP/1.1 502")?;

    // The proxy keeps its identity when its connections have to take the tunnel.
    far.link().block_tcp(RELAY_PORT)?;
    ns.apply(&[admitting(&[controller()])])?;
    all_answer("Hello from web-")?;
    ns.apply(&[admitting(&[])])?;
    all_answer("HTTP/1.1 502")
}

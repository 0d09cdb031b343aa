//! The connections between an agent and its server.

use anyhow::{Result, ensure};
use serde_json::json;
use skiff_tests::{Lan, User, eventually, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    ordinary: an_agent_keeps_one_connection_for_the_api_and_one_for_its_tunnel;
}

/// The number of ConfigMaps, which is more than the agent reads at once.
const CONFIG_MAPS: usize = 20;

fn an_agent_keeps_one_connection_for_the_api_and_one_for_its_tunnel(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let node = lan.host(user)?;
    server.serve("")?;
    node.join(&server, "")?;
    server.wait_nodes_ready(&[&node])?;
    let filter = format!(
        "-tnH state established dst {}",
        server.url().trim_start_matches("https://")
    );
    let connections = || {
        let table = node.run("ss", filter.as_str())?.succeeds()?;
        let local = table.lines().filter_map(|line| line.split_whitespace().nth(2));
        let mut local: Vec<_> = local.map(str::to_owned).collect();
        ensure!(local.len() == 2, "{table}");
        local.sort();
        Ok(local)
    };
    let idle = eventually("two connections", connections)?;

    let mut objects = Vec::new();
    let mut sources = Vec::new();
    for name in (0..CONFIG_MAPS).map(|number| format!("c{number}")) {
        objects.push(
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {&name: ""}}),
        );
        sources.push(json!({"configMap": {"name": name}}));
    }
    let mut pod = shell_pod("reader", &server.image("v1")?, "ls /all | wc -l");
    pod["spec"]["volumes"] = json!([{"name": "all", "projected": {"sources": sources}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "all", "mountPath": "/all"}]);
    objects.push(pod);
    let namespace = server.namespace()?;
    namespace.apply(&objects)?;
    has(&namespace.wait_succeeded("reader")?, &[&CONFIG_MAPS.to_string()])?;
    same(connections()?, idle)
}

//! `skiff up --name` and `skiff clusters`.

use std::{collections::BTreeSet, fs, net::TcpListener, thread};

use anyhow::{Context, Result, ensure};
use skiff_tests::{Lan, User, eventually, run, web_deployment, web_service};

use super::{Named, registry_flag, write_manifest};
use crate::{has, same};

skiff_tests::cases! {
    own: clusters_that_start_together_serve_the_same_node_port;
    root: a_node_leaves_the_host_interface_of_another_alone;
    ordinary: a_named_cluster_remembers_its_flags_and_outlives_the_unnamed_one;
}

/// `SKIFF_TEST_CLUSTERS` sets the number of clusters.
fn clusters_that_start_together_serve_the_same_node_port(user: User) -> Result<()> {
    let count = std::env::var("SKIFF_TEST_CLUSTERS").map_or(Ok(3), |count| count.parse())?;
    let lan = Lan::new()?;
    let host = &lan.host(user)?;
    let named = Named(host);
    let mut service = web_service("web");
    service["spec"]["type"] = "LoadBalancer".into();
    service["spec"]["ports"][0]["port"] = 8001.into();
    service["spec"]["ports"][0]["nodePort"] = 30080.into();
    let mut web = web_deployment("web", &host.image("v1")?, 1);
    web["spec"]["template"]["spec"]["containers"][0]["ports"][0]["hostPort"] = 8090.into();
    let dir = write_manifest(host, "web.yaml", &[web, service])?;
    let up = &format!("up --manifests {dir} {}", registry_flag(host)?);
    let started: Vec<_> = thread::scope(|scope| {
        let start = |number| scope.spawn(move || host.skiff(format!("{up} --name c{number}")).succeeds());
        let threads: Vec<_> = (0..count).map(start).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no panic"))
            .collect()
    });
    let mut answers = BTreeSet::new();
    for said in started {
        let said = said?;
        let address = said
            .lines()
            .find_map(|line| line.strip_prefix("NodePorts will be at "));
        // A cluster gives the name of its one pod on its node port, its load balancer and its host port.
        for port in [30080, 8001, 8090] {
            let request = format!("-sSf -m 5 http://{}:{port}", address.context("an address")?);
            answers.insert(eventually("an answer", || {
                host.run("curl", request.as_str())?.succeeds()
            })?);
        }
    }
    same((answers.len(), named.list()?.len()), (count, count))
}

fn a_named_cluster_remembers_its_flags_and_outlives_the_unnamed_one(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let named = Named(&host);
    let config = host.home().join("config.yaml");
    fs::write(&config, "port: 6443\ninsecure-registry: r.test\n")?;
    host.up("").succeeds()?;
    run(host
        .skiff_command("up --name a --max-pods 7 --tls-san a.test")?
        .env("SKIFF_CONFIG", config))?
    .succeeds()?;
    host.skiff("--name a kubectl create configmap kept").succeeds()?;
    host.kubectl("get configmap kept").fails(1)?;
    for command in ["kubectl get configmap kept", "why configmap/kept"] {
        run(host
            .skiff_command(format!("--name a {command}"))?
            .env("KUBECONFIG", host.kubeconfig()))?
        .succeeds()?;
    }
    let complete = |words: &str| {
        let mut command = host.skiff_command(format!("-- skiff {words}"))?;
        run(command.env("SKIFF_COMPLETE", "fish"))?.succeeds()
    };
    same(complete("down --name=")?.trim(), "--name=a")?;
    host.skiff("up --name a").succeeds()?;
    host.skiff("down --purge --yes").succeeds()?;

    let restart = |flags: &str| -> Result<String> {
        host.skiff("down --name a").succeeds()?;
        host.skiff(format!("up --name a {flags}")).succeeds()?;
        let processes = host.processes().into_iter().map(|process| process.command);
        Ok(processes
            .filter(|command| command.contains("/clusters/a "))
            .collect())
    };
    host.skiff("down --name a").succeeds()?;
    host.skiff("up --name b").succeeds()?;
    has(
        &restart("--max-pods 250")?,
        &["--port=16000", "--tls-san=a.test", "--max-pods=250"],
    )?;
    has(&restart("")?, &["--insecure-registry=r.test"])?;
    let unset = restart("--unset insecure-registry")?;
    ensure!(!unset.contains("r.test") && unset.contains("--tls-san"));
    ensure!(!restart("--forget-flags")?.contains("--tls-san"));

    host.skiff("down --name a").succeeds()?;
    same(named.list()?[0]["running"].as_bool(), Some(false))?;
    let _taken = host.inside(|| TcpListener::bind("127.0.0.1:16000"))?;
    has(&restart("")?, &["--port=16020"])?;
    run(host
        .skiff_command("kubectl get configmap kept")?
        .env("SKIFF_CLUSTER", "a"))?
    .succeeds()
    .map(drop)
}

fn a_node_leaves_the_host_interface_of_another_alone(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let netns = host.link().netns();
    let interfaces = || -> Result<BTreeSet<String>> {
        let listed = netns.ip("-brief link show")?;
        Ok(listed
            .lines()
            .filter(|line| line.starts_with("skiff-"))
            .map(|line| line[..9].to_owned())
            .collect())
    };
    host.up("").succeeds()?;
    let name = interfaces()?.pop_first().context("an interface")?;
    host.down().succeeds()?;
    netns.ip(&format!("link add {name} group 5 type bridge"))?;
    host.up("").succeeds()?;
    same(interfaces()?.len(), 2)?;
    eventually("the API's Service", || {
        host.run("curl", "-ksS -m 5 https://10.96.0.1/livez")?.succeeds()
    })?;
    host.down().succeeds()?;
    netns.ip(&format!("link delete {name}")).map(drop)
}

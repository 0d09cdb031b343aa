//! A node's handling of its host: the host's networks, the ports it may use, and the file system of the data
//! directory.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Cluster, Host, Lan, Namespace, User, eventually, need, need_root, run, shell_pod};

use super::{get, inside, web};
use crate::{has, same};

skiff_tests::cases! {
    own:
        a_data_directory_on_overlayfs_is_refused_with_the_reason;
    ordinary:
        a_rootless_node_fits_itself_to_its_host;
}

/// A neighbour of the host inside the default range of pods.
const NEIGHBOUR: &str = "10.244.0.1";

fn a_rootless_node_fits_itself_to_its_host(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let netns = host.link().netns();
    lan.switch().ip(&format!("address add {NEIGHBOUR}/24 dev lan0"))?;
    netns.ip("address add 10.244.0.2/24 dev eth0")?;
    has(
        &host.up(host.node_options()).succeeds()?,
        &["using --cluster-cidr 10.42.0.0/16"],
    )?;
    {
        let ns = host.namespace()?;
        ns.apply(&[web(&host, "web", &host)?])?;
        ns.wait_ready("web")?;
        let _listener = lan
            .switch()
            .inside(|| std::net::TcpListener::bind((NEIGHBOUR, 8080)))?;
        let script =
            format!("for port in 8080 5432; do nc -w 5 {NEIGHBOUR} $port -e true && echo $port; done; true");
        same(inside(&ns, "web", &script)?.trim(), "8080")?;
        load_balancers_show_only_addresses_that_listen(&host, &ns)?;
        a_pod_on_the_hosts_network_finds_the_api_and_names(&host, &ns)?;
    }

    // The cluster keeps its ranges when the host's networks change, and says so while they overlap.
    netns.ip("address add 10.42.9.2/24 dev eth0")?;
    let overlap = "--cluster-cidr 10.42.0.0/16 overlaps the host's network 10.42.9.0/24 on eth0";
    host.down().succeeds()?;
    has(&host.skiff("check").stdout, &[overlap])?;
    has(&host.up(host.node_options()).stderr, &[overlap])?;
    eventually("the condition", || {
        has(&host.skiff("status").succeeds()?, &["NetworkOverlap", overlap])
    })?;
    netns.ip("address delete 10.42.9.2/24 dev eth0")?;
    host.down().succeeds()?;
    host.up(host.node_options()).succeeds()?;
    eventually("the end of the condition", || {
        let status = host.skiff("status").succeeds()?;
        ensure!(!status.contains("NetworkOverlap"), "{status}");
        Ok(())
    })
}

fn balancer(name: &str, port: u16) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": port, "targetPort": "http"}]}})
}

fn load_balancers_show_only_addresses_that_listen(host: &Host, ns: &Namespace<'_>) -> Result<()> {
    let shown = |name: &str| {
        ns.kubectl([
            "get",
            "service",
            name,
            "-o=jsonpath={.status.loadBalancer.ingress[*].ip}",
        ])
        .succeeds()
    };
    let answers = |name: &str, port: u16| {
        eventually(&format!("the address of {name}"), || {
            same(shown(name)?, host.address().to_string())?;
            has(
                &get(host.link().netns(), &format!("{}:{port}", host.address()))?,
                &["Hello from web"],
            )
        })
    };
    let holder = host.inside(|| std::net::TcpListener::bind("0.0.0.0:8001"))?;
    ns.apply(&[
        balancer("low", 80),
        balancer("taken", 8001),
        balancer("first", 8000),
    ])?;
    answers("first", 8000)?;
    ns.apply(&[balancer("second", 8000)])?;
    eventually("the reasons", || {
        let events = ns
            .kubectl("get events --field-selector reason=FailedToListen")
            .succeeds()?;
        has(
            &events,
            &[
                "ip_unprivileged_port_start=80",
                ":8001: Address already in use",
                &format!("reserved for the Service {}/first", ns.name()),
            ],
        )
    })?;
    for name in ["low", "taken", "second"] {
        same(shown(name)?.as_str(), "")?;
    }
    drop(holder);
    ns.kubectl("delete service first").succeeds()?;
    answers("taken", 8001)?;
    answers("second", 8000)
}

fn a_pod_on_the_hosts_network_finds_the_api_and_names(host: &Host, ns: &Namespace<'_>) -> Result<()> {
    let mut pod = shell_pod("monitor", &host.image("v1")?, "exec sleep 1000");
    pod["metadata"]["annotations"] = json!({"skiff.dev/cluster-access": "false"});
    pod["spec"]["hostNetwork"] = json!(true);
    pod["spec"]["dnsPolicy"] = json!("ClusterFirstWithHostNet");
    ns.apply(&[pod])?;
    ns.wait_ready("monitor")?;
    let api = inside(
        ns,
        "monitor",
        "echo -n https://$KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT",
    )?;
    // The pod's network is the host's, so kubectl there verifies the same certificate at the same address.
    has(
        &host
            .kubectl(["--server", &api, "get", "--raw", "/readyz"])
            .succeeds()?,
        &["ok"],
    )?;
    let asked = inside(
        ns,
        "monitor",
        "nslookup -type=a kubernetes.default.svc.cluster.local",
    )?;
    has(&asked, &["10.96.0.1"])?;
    // The C library resolves the name of a Service that is newer than the pod.
    ns.apply(&[balancer("late", 8002)])?;
    let address = ns.cluster_address("late")?;
    eventually("the name", || {
        let said = inside(ns, "monitor", "timeout 0.3 wget http://late:8002/ 2>&1; true")?;
        has(&said, &[&address.to_string()])
    })?;
    eventually("the warning", || {
        let events = ns
            .kubectl("get events --field-selector reason=HostNetworkLimited")
            .succeeds()?;
        has(
            &events,
            &["Warning", "pod/monitor", "cannot connect to cluster IPs"],
        )
    })
}

fn a_data_directory_on_overlayfs_is_refused_with_the_reason(user: User) -> Result<()> {
    need_root()?;
    let cluster = Cluster::new(user)?;
    let home = cluster.home();
    for name in ["lower", "upper", "work", "merged"] {
        fs::create_dir(home.join(name))?;
        user.own(&home.join(name))?;
    }
    let data = home.join("merged/data");
    let mount = "mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work,volatile merged && exec \"$@\"";
    for words in [vec!["check"], vec!["up", "--port", &cluster.port().to_string()]] {
        let skiff = cluster.skiff_command(words.as_slice())?;
        let mut command = Command::new(need("unshare")?);
        command
            .args(["--mount", "sh", "-c", mount, "sh"])
            .arg(skiff.get_program())
            .args(skiff.get_args());
        command.envs(skiff.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let output = run(command.env("SKIFF_DATA_DIR", &data).current_dir(&home))?;
        has(
            &output.to_string(),
            &["cannot hold the writable layers", "--data-dir"],
        )?;
        output.fails(1)?;
        same(fs::read_dir(home.join("upper"))?.count(), 0)?;
        // A volatile overlay leaves a mark that forbids the next mount.
        skiff_sys::tree::remove(home.join("work/work"))?;
    }
    has(&cluster.skiff("check").stdout, &["works under"])
}

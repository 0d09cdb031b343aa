//! `skiff up --nodes` and `skiff node`.

use std::{
    fs,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    process::Command,
    thread,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, Registry, Role, User, deadline, eventually, pod, run, web_service};

use super::{Named, registry_flag};
use crate::{has, same};

skiff_tests::cases! {
    own: a_cluster_outlives_its_first_server_and_its_switch;
    ordinary: nodes_reach_the_hosts_loopback_and_pods_do_not,
        the_work_of_a_killed_server_moves_to_the_others,
        a_later_node_gets_the_remembered_volume_dir,
        volumes_go_with_their_node_only_by_consent,
        a_refused_or_interrupted_start_loses_nothing;
}

/// A pod of the Service `web`, named after its node.
fn web_pod(node: &str, image: &str) -> Value {
    let container =
        json!({"name": "web", "image": image, "ports": [{"name": "http", "containerPort": 8080}]});
    let spec = json!({"nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 1, "containers": [container]});
    let mut pod = pod(node, spec);
    pod["metadata"]["labels"]["app"] = "web".into();
    pod
}

fn states(host: &Host) -> Result<String> {
    let nodes: Vec<Value> = serde_json::from_str(&host.skiff("node list -o json").succeeds()?)?;
    let states: Vec<_> = nodes.iter().filter_map(|node| node["state"].as_str()).collect();
    Ok(states.join(" "))
}

fn a_cluster_outlives_its_first_server_and_its_switch(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(format!(
        "--servers 3 --ingress-http-port 8080 {}",
        registry_flag(&host)?
    ))
    .succeeds()?;
    let ns = host.namespace()?;
    ns.apply(&[web_pod("node-3", &host.image("v1")?), web_service("web")])?;
    ns.kubectl("create ingress web --rule /*=web:80").succeeds()?;
    let node_port = ns.node_address("web")?;
    let is_served = || {
        eventually("the API, Service, NodePort and Ingress", || {
            ns.kubectl("exec node-3 -- true").succeeds()?;
            ns.kubectl("logs node-3").succeeds()?;
            host.skiff(format!(
                "exec -n {} -- curl -sSf -m 1 --noproxy * http://web",
                ns.name()
            ))
            .succeeds()?;
            host.run("curl", format!("-sSf -m 1 http://{node_port}"))?
                .succeeds()?;
            host.run("curl", "-sSf -m 1 http://127.0.0.1:8080")?.succeeds()
        })
    };
    let first_to_second = || {
        host.skiff("exec --node 1 -- curl -ksS --connect-timeout 0.5 --noproxy * https://10.243.0.102:6443")
    };
    is_served()?;

    host.skiff("node kill 1").succeeds()?;
    same(&*states(&host)?, "stopped running running")?;
    same(host.processes_with(Role::Server).len(), 2)?;
    is_served()?;
    has(&host.skiff("clusters").succeeds()?, &["running"])?;
    host.skiff("node start node-1").succeeds()?;

    host.skiff("node partition 1").succeeds()?;
    let agents = host.processes_with(Role::Agent);
    let switch = host.processes_with(Role::Switch).pop().context("a switch")?;
    switch.kill();
    is_served()?;
    first_to_second().fails(28)?;
    host.skiff("node heal").succeeds()?;
    eventually("the partition to end", || first_to_second().succeeds())?;
    same(host.processes_with(Role::Agent), agents)?;

    host.down().succeeds()?;
    same(host.processes(), Vec::new())?;
    host.skiff("up --port 7443").succeeds()?;
    host.skiff("node remove 2").succeeds()?;
    let status = host.skiff("status");
    has(&status.stdout, &["2 of 2 servers work"])?;
    ensure!(!status.stdout.contains("node-2"), "{status}");
    has(&status.fails(1)?, &["not healthy: QuorumAtRisk"])?;
    host.skiff("exec -- kubectl get node node-3").succeeds().map(drop)
}

fn the_work_of_a_killed_server_moves_to_the_others(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let backups = tempfile::tempdir()?;
    user.own(backups.path())?;
    let dir = backups.path().display();
    host.up(format!(
        "--servers 3 --backup-interval 1s --backup-dir {dir} {}",
        registry_flag(&host)?
    ))
    .succeeds()?;
    host.kubectl("cordon node-2 node-3").succeeds()?;
    for (version, kind) in [
        ("apps/v1", "StatefulSet"),
        ("apps/v1", "DaemonSet"),
        ("batch/v1", "Job"),
    ] {
        let labels = json!({"kind": kind});
        let pod = json!({"containers": [{"name": "web", "image": host.image("v1")?}]});
        let mut spec = json!({"template": {"metadata": {"labels": labels}, "spec": pod}});
        match kind {
            "Job" => spec["template"]["spec"]["restartPolicy"] = "Never".into(),
            _ => spec["selector"] = json!({"matchLabels": labels}),
        }
        let object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": "web"}, "spec": spec});
        host.kubectl_with_input("apply -f -", object.to_string())
            .succeeds()?;
    }
    let running_on = |node: &str, count: usize| {
        eventually("the pods", || {
            let pods = host.kubectl(format!(
                "get pods -o name --field-selector status.phase=Running,spec.nodeName={node}"
            ));
            same(pods.succeeds()?.lines().count(), count)
        })
    };
    running_on("node-1", 3)?;
    host.kubectl("uncordon node-2").succeeds()?;

    has(&host.skiff("node kill 1 2 --evict").fails(1)?, &["quorum"])?;
    same(&*states(&host)?, "running running running")?;
    host.skiff("node kill 1 --evict").succeeds()?;
    has(&host.skiff("status").fails(1)?, &["not ready: node-1"])?;
    has(
        &host.skiff("node stop 2").fails(1)?,
        &["loses the quorum", "pass --yes"],
    )?;
    running_on("node-2", 3)?;
    running_on("node-1", 1)?;

    host.kubectl("create quota late").succeeds()?;
    has(
        &host.skiff(format!("backup {dir}/manual")).succeeds()?,
        &["resourcequotas"],
    )?;
    has(
        &host.skiff(format!("restore {dir}/manual")).fails(1)?,
        &["other servers"],
    )?;
    let log = host.data_dir().join("nodes/node-2/logs/server.log");
    eventually("a scheduled backup", || {
        has(&fs::read_to_string(&log)?, &["saved a backup"])
    })?;

    host.skiff("node start 1").succeeds()?;
    eventually("the taints to go", || {
        same(
            &*host
                .kubectl("get node node-1 -o jsonpath={.spec.taints}")
                .succeeds()?,
            "",
        )
    })
}

/// Answers queries with 127.0.0.1, until a datagram is empty. Source: RFC 1035, section 4.1.
fn resolve_to_loopback(socket: &UdpSocket) {
    let mut buffer = [0; 512];
    while let Ok((13.., client)) = socket.recv_from(&mut buffer) {
        let name = buffer[12..].iter().take_while(|byte| **byte != 0).count();
        let mut answer = buffer[..12 + name + 5].to_vec();
        let is_a = answer.ends_with(&[0, 1, 0, 1]);
        answer[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, is_a.into(), 0, 0, 0, 0]);
        if is_a {
            answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 127, 0, 0, 1]);
        }
        let _ = socket.send_to(&answer, client);
    }
}

fn nodes_reach_the_hosts_loopback_and_pods_do_not(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let registry = Registry::in_network(host.link().netns(), Ipv4Addr::LOCALHOST)?;
    let at = |text: String, name: &str| text.replace("127.0.0.1", name);
    let start_resolver = |address: &str| -> Result<_> {
        let socket = host.inside(|| UdpSocket::bind(address))?;
        socket.set_read_timeout(Some(deadline()))?;
        Ok(thread::spawn(move || resolve_to_loopback(&socket)))
    };
    let stop_resolver = |resolver: thread::JoinHandle<()>, address: &str| -> Result<()> {
        host.inside(|| UdpSocket::bind("127.0.0.1:0"))?
            .send_to(&[], address)?;
        resolver.join().expect("no panic");
        Ok(())
    };
    let resolver = start_resolver("127.0.0.53:53")?;
    // The file is outside the host's directory, or the harness would take every process with this mount for
    // the cluster's.
    let resolv_conf = tempfile::NamedTempFile::new()?;
    fs::write(&resolv_conf, "nameserver 127.0.0.53\n")?;
    user.own(resolv_conf.path())?;
    let of_pods = host.home().join("resolv.conf");
    fs::write(&of_pods, "search pods.test\nnameserver 127.0.0.55\n")?;
    user.own(&of_pods)?;
    let up = host.skiff_command(format!(
        "up --nodes 2 --resolv-conf {} --insecure-registry {}",
        of_pods.display(),
        at(registry.address(), "r.test")
    ))?;
    let mut covered = Command::new("unshare");
    covered.args([
        "--mount",
        "sh",
        "-ec",
        "mount --bind \"$0\" /etc/resolv.conf; exec \"$@\"",
    ]);
    covered
        .arg(resolv_conf.path())
        .arg(up.get_program())
        .args(up.get_args())
        .current_dir("/");
    covered
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    run(covered.envs(up.get_envs().filter_map(|(name, value)| Some((name, value?)))))?.succeeds()?;

    let ns = host.namespace()?;
    let image = at(registry.reference("v1"), "r.test");
    ns.apply(&[web_pod("node-2", &image)])?;
    ns.wait_ready("node-2")?;
    stop_resolver(resolver, "127.0.0.53:53")?;
    has(
        &ns.kubectl("exec node-2 -- cat /etc/resolv.conf").succeeds()?,
        &["cluster.local pods.test"],
    )?;
    let resolver = start_resolver("127.0.0.55:53")?;
    ns.kubectl("exec node-2 -- nslookup -type=a own.test.")
        .succeeds()?;
    stop_resolver(resolver, "127.0.0.55:53")?;
    // The pods' name server is now in the machine's file too, so their queries follow that file.
    let resolver = start_resolver("127.0.0.54:53")?;
    fs::write(&resolv_conf, "nameserver 127.0.0.54\nnameserver 127.0.0.55\n")?;
    eventually("the new resolver", || {
        ns.kubectl("exec node-2 -- nslookup -type=a -timeout=1 new.test.")
            .succeeds()
    })?;
    stop_resolver(resolver, "127.0.0.54:53")?;
    let fetch = |address: String| ns.kubectl(format!("exec node-2 -- wget -qO- http://{address}/v2/"));
    fetch(host.registry()?.address()).succeeds()?;
    for address in ["127.0.0.1", "10.243.0.1", "10.243.0.102"] {
        has(&fetch(at(registry.address(), address)).fails(1)?, &["refused"])?;
    }

    // A node that asks a closed port of the machine's loopback is refused, and not reset after it has
    // connected.
    ns.apply(&[web_pod("closed", "127.0.0.1:1/absent")].map(|mut pod| {
        pod["spec"]["nodeSelector"] = json!({});
        pod
    }))?;
    eventually("the refusal", || {
        has(&ns.kubectl("describe pod closed").succeeds()?, &["refused"])
    })?;

    // The first node has not pulled the image.
    let mut on_host = web_pod("node-1", &image);
    on_host["spec"]["hostNetwork"] = true.into();
    on_host["spec"]["containers"][0]["imagePullPolicy"] = "Never".into();
    ns.apply(&[on_host])?;
    ns.wait_ready("node-1")?;
    eventually("the node's own loopback", || {
        ns.kubectl("exec node-1 -- wget -qO- http://127.0.0.1:8080")
            .succeeds()
    })?;
    host.run("curl", "-sS http://127.0.0.1:8080")?.fails(7)?;

    let summary = host
        .kubectl("get --raw /api/v1/nodes/node-2/proxy/stats/summary")
        .succeeds()?;
    let used = serde_json::from_str::<Value>(&summary)?["node"]["memory"]["workingSetBytes"].as_u64();
    ensure!(
        used.is_some_and(|bytes| (1..128 << 20).contains(&bytes)),
        "{used:?} bytes is not one node's share"
    );
    Ok(())
}

fn volumes_go_with_their_node_only_by_consent(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(format!("--nodes 2 {}", registry_flag(&host)?))
        .succeeds()?;
    has(&host.skiff("node add").succeeds()?, &["node-3 ready"])?;
    for node in ["node-2", "node-3"] {
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": node},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
        let mut pod = web_pod(node, &host.image("v1")?);
        pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": node}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        host.kubectl_with_input("apply -f -", format!("{claim}\n{pod}"))
            .succeeds()?;
    }
    host.kubectl("wait pod --all --for condition=Ready --timeout 60s")
        .succeeds()?;
    host.kubectl("exec node-2 -- touch /v/kept").succeeds()?;

    has(&host.skiff("node remove 1").fails(1)?, &["not removed"])?;
    has(&host.skiff("node kill 2 9").fails(1)?, &["no node-9"])?;
    has(
        &host.skiff("node remove 3").fails(1)?,
        &["default/node-3", "--yes"],
    )?;
    same(&*states(&host)?, "running running running")?;
    host.skiff("node remove 3 --yes").succeeds()?;
    ensure!(!host.data_dir().join("nodes/node-3").exists());
    same(host.kubectl("get pods -o name").succeeds()?.trim(), "pod/node-2")?;

    host.skiff("node kill 2").succeeds()?;
    same(host.processes_with(Role::Container), Vec::new())?;
    host.skiff("node start 2").succeeds()?;
    eventually("the file", || {
        host.kubectl("exec node-2 -- ls /v/kept").succeeds()
    })?;
    host.skiff("node stop 2").succeeds()?;
    has(&host.skiff("status").fails(1)?, &["not ready: node-2"])?;
    has(
        &host.skiff("volume list --node 2").succeeds()?,
        &["default/node-2"],
    )?;

    let volume = host
        .kubectl("get pvc node-2 -o jsonpath={.spec.volumeName}")
        .succeeds()?;
    let retain = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    host.kubectl(format!("patch pv {volume} -p {retain}"))
        .succeeds()?;
    has(
        &host.skiff("down --purge").succeeds()?,
        &["policy is Retain", "except for what is listed above"],
    )?;
    ensure!(
        host.data_dir()
            .join("nodes/node-2/agent/volumes")
            .join(volume)
            .exists()
    );
    host.skiff("down --purge --yes").succeeds()?;
    ensure!(!host.data_dir().exists());
    Ok(())
}

fn a_later_node_gets_the_remembered_volume_dir(user: User) -> Result<()> {
    let disk = tempfile::tempdir()?;
    user.own(disk.path())?;
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(format!("--nodes 2 --volume-dir {}", disk.path().display()))
        .succeeds()?;
    host.down().succeeds()?;
    host.up("").succeeds()?;
    host.skiff("node add").succeeds()?;
    ensure!(disk.path().join("node-3/skiff-volumes.json").exists());
    Ok(())
}

fn a_refused_or_interrupted_start_loses_nothing(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let named = Named(&host);
    host.up("--nodes 0").fails(2)?;
    has(&host.up("--nodes 2 --servers 3").fails(1)?, &["as many --nodes"])?;
    has(
        &host.up("--nodes 2 --node-name a").fails(1)?,
        &["--node-name does not work"],
    )?;
    has(
        &host.up("--nodes 2 --ingress-trusted-proxy 10.0.0.0/8").fails(1)?,
        &["does not work"],
    )?;
    has(&host.skiff("node add").fails(1)?, &["--nodes"])?;
    let taken = host.inside(|| TcpListener::bind("127.0.0.1:6443"))?;
    has(&host.up("--nodes 2").fails(1)?, &["in use"])?;
    drop(taken);
    ensure!(!host.data_dir().exists());

    let mut first = host.skiff_command("up --nodes 3")?.spawn()?;
    let begun = eventually("the first server", || {
        Ok(host.run_dir().join("server.json").metadata()?)
    });
    first.kill()?;
    first.wait()?;
    begun?;
    host.up("").succeeds()?;
    host.processes_with(Role::Monitor)
        .iter()
        .for_each(|monitor| monitor.kill());
    host.processes_with(Role::Switch)
        .iter()
        .for_each(|switch| switch.kill());
    host.up("--nodes 3").succeeds()?;
    same(host.processes_with(Role::Monitor).len(), 4)?;
    has(&host.up("--nodes 2").fails(1)?, &["node remove"])?;
    has(&host.up("--max-pods 9").fails(1)?, &["already running"])?;
    has(&host.skiff("server reset --yes").fails(1)?, &["node stop node-1"])?;
    has(&host.skiff("server remove 1").fails(1)?, &["several nodes"])?;
    has(&host.skiff("token --print-join-command").fails(1)?, &["node add"])?;
    let data = host.data_dir().join("nodes/node-2");
    let run = host.run_dir().join("n2");
    let purge = format!(
        "down --purge --data-dir {} --run-dir {}",
        data.display(),
        run.display()
    );
    has(&host.skiff(purge).fails(1)?, &["several nodes"])?;

    host.skiff("with --nodes 2 -- kubectl get node node-2")
        .succeeds()?;
    same(named.list()?.len(), 0)
}

//! Workers that only dial out, and a server whose public address belongs to its provider.

use anyhow::{Result, ensure};
use serde_json::json;
use skiff_tests::{Lan, User, eventually, web_service};

use super::{Pair, address_of, get, inside, web};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        workers_with_one_address_behind_two_nats_survive_lost_mappings,
        a_rented_server_and_a_worker_at_home_form_a_cluster;
}

fn a_rented_server_and_a_worker_at_home_form_a_cluster(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let rented = lan.rented_host(user)?;
    let home = lan.host_behind_router(user, 1500)?;
    let public = rented.link().public_address();
    let private = rented.address();
    let pair = Pair::start_on(lan, rented, home, &format!("--advertise {public}"))?;
    let rented = &pair.server;
    let home = &pair.far;
    let ns = rented.namespace()?;
    let addresses = "jsonpath={range .status.addresses[*]}{.type}={.address} {end}";
    has(
        &ns.kubectl(["get", "node", rented.name(), "-o", addresses])
            .succeeds()?,
        &[&format!("InternalIP={private} ExternalIP={public} ")],
    )?;

    // The probe of a pod on the host's network needs an address that the machine has.
    let mut on_host = pair.web("on-host", rented)?;
    on_host["spec"]["hostNetwork"] = json!(true);
    on_host["spec"]["containers"][0]["ports"] = json!([]);
    on_host["spec"]["containers"][0]["command"] = json!(["httpd", "-f", "-p", "9000", "-h", "/"]);
    on_host["spec"]["containers"][0]["readinessProbe"] =
        json!({"tcpSocket": {"port": 9000}, "periodSeconds": 1});
    ns.apply(&[on_host])?;
    for (name, host) in [("rented", rented), ("home", home)] {
        ns.apply(&[pair.web(name, host)?, web_service(name)])?;
    }
    same(address_of(&ns, "on-host")?, private.to_string())?;
    for (from, to) in [("rented", "home"), ("home", "rented")] {
        ns.wait_ready(from)?;
        for target in [&format!("{}:8080", address_of(&ns, to)?), to] {
            eventually(&format!("{from} to reach {target}"), || {
                let answer = inside(&ns, from, &format!("timeout 3 wget -q -O - http://{target}/"))?;
                has(&answer, &[&format!("Hello from {to}")])
            })?;
        }
        // A pod's connection succeeds only once its real destination has accepted.
        eventually(&format!("{from} to reach the API"), || {
            inside(&ns, from, "timeout 3 nc $KUBERNETES_SERVICE_HOST 443 </dev/null")
        })?;
        ns.kubectl(["logs", from]).succeeds()?;
    }
    // The worker reaches the server's tunnel and relay directly.
    rented.wait_node(home.name(), "to need no fallback", |node| {
        let conditions = node
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        let mut tunnel = conditions.filter(|condition| condition.type_ == "NodeTunnel");
        tunnel.any(|condition| {
            condition
                .message
                .as_ref()
                .is_some_and(|text| !text.contains("does not get through"))
        })
    })?;
    let endpoints = ns
        .kubectl([
            "get",
            "node",
            rented.name(),
            "-o",
            "jsonpath={.metadata.annotations}",
        ])
        .succeeds()?;
    let [tunnel, relay] = ["tunnel", "relay"].map(|kind| format!(r#"{kind}-endpoint":"{public}:"#));
    has(&endpoints, &[&tunnel, &relay])?;

    ns.kubectl("create ingress home --rule /*=home:80").succeeds()?;
    eventually("the Ingress at the public address", || {
        let shown = ns.kubectl("get ingress home -o jsonpath={.status.loadBalancer.ingress[*].ip}");
        has(&shown.succeeds()?, &[&public.to_string()])?;
        has(
            &get(pair.lan.switch(), &format!("{public}:8080"))?,
            &["Hello from home"],
        )
    })?;

    has(
        &rented.skiff("status").succeeds()?,
        &[&format!("Ingress: http://{public}:8080")],
    )?;

    ns.kubectl("expose service home --name outside --type LoadBalancer --port 9100 --target-port 8080")
        .succeeds()?;
    eventually("the load balancer at the public address", || {
        let shown = ns.kubectl("get service outside -o jsonpath={.status.loadBalancer.ingress[*].ip}");
        has(&shown.succeeds()?, &[&public.to_string()])?;
        has(
            &get(pair.lan.switch(), &format!("{public}:9100"))?,
            &["Hello from home"],
        )
    })?;

    let exported = rented.skiff(["kubeconfig", "--server", &rented.url()]);
    same(exported.stderr.as_str(), "")?;
    let file = home.home().join("exported");
    std::fs::write(&file, exported.succeeds()?)?;
    let nodes = home.kubectl(format!("--kubeconfig {} get nodes", file.display()));
    has(&nodes.succeeds()?, &[rented.name(), home.name()])
}

fn workers_with_one_address_behind_two_nats_survive_lost_mappings(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let public = lan.host(user)?;
    let one = lan.host_behind_router(user, 1500)?;
    let two = lan.host_behind_router(user, 1500)?;
    two.link().change_address(one.address())?;
    server.serve("")?;
    let hosts = [("public", &public), ("one", &one), ("two", &two)];
    for (_, host) in hosts {
        host.join(&server, "")?;
        // Only a ready node's address can clash.
        server.wait_nodes_ready(&[host])?;
    }
    let ns = server.namespace()?;
    for (name, host) in hosts {
        ns.apply(&[web(&server, name, host)?, web_service(name)])?;
    }
    let names = hosts.map(|(name, _)| name);
    for name in names {
        ns.wait_ready(name)?;
    }
    let all_paths_work = || -> Result<()> {
        for to in names {
            let address = format!("{}:8080", address_of(&ns, to)?);
            for from in names.into_iter().filter(|from| *from != to) {
                for target in [address.as_str(), to] {
                    let script = format!("timeout 3 wget -q -O - http://{target}/");
                    eventually(&format!("{from} to reach {target}"), || {
                        has(&inside(&ns, from, &script)?, &[&format!("Hello from {to}")])
                    })?;
                }
            }
        }
        for name in names {
            ns.kubectl(["logs", name]).succeeds()?;
        }
        Ok(())
    };
    let logged = |text: &str| -> Result<usize> {
        let log = std::fs::read_to_string(server.home().join("server.log"))?;
        Ok(log.matches(text).count())
    };
    all_paths_work()?;

    // Only one router loses its mappings, so that the other worker's end of the relayed stream stays open.
    let connected = logged("node connected")?;
    let disconnected = logged("node disconnected")?;
    two.link().lose_nat_mappings()?;
    // This request leaves unacknowledged data in the dead tunnel, which stops keepalive. The request itself
    // may fail.
    let _ = ns.kubectl("logs two --request-timeout=5s").succeeds();
    eventually(
        "the worker to reconnect, and the server to close the dead tunnel",
        || {
            ensure!(logged("node connected")? > connected);
            ensure!(logged("node disconnected")? > disconnected);
            Ok(())
        },
    )?;
    all_paths_work()?;
    let restarts = "jsonpath={.items[*].status.containerStatuses[*].restartCount}";
    same(
        ns.kubectl(["get", "pods", "-o", restarts]).succeeds()?.trim(),
        "0 0 0",
    )
}

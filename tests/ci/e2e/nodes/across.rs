//! Pod networking guarantees across nodes.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Namespace, User, eventually, pod};

use super::{Pair, address_of, get, inside};
use crate::has;

skiff_tests::cases! {
    ordinary:
        names_ports_and_settings_hold_across_nodes,
        lost_packets_and_new_policies_on_the_way_between_nodes;
}

/// How long a policy may take on a busy machine, in seconds. Usually it is a hundredth of that.
const POLICY_DEADLINE: f64 = 5.0;

/// On the far node: a pod with a host port on its host's address, and one on the host network. On both nodes:
/// a backend of the Services `both` and `spread`. On the near node: a client with its own settings.
fn names_ports_and_settings_hold_across_nodes(user: User) -> Result<()> {
    let pair = Pair::start(user, user)?;
    let server = &pair.server;
    let far = &pair.far;
    let ns = server.namespace()?;
    let domain = format!("{}.svc.cluster.local", ns.name());
    let member = |name: &str, host| -> Result<Value> {
        let mut member = pair.web(name, host)?;
        member["metadata"]["labels"]["of"] = json!("both");
        member["spec"]["hostname"] = json!(name);
        member["spec"]["subdomain"] = json!("spread");
        Ok(member)
    };
    let mut ported = pair.web("ported", far)?;
    ported["spec"]["containers"][0]["ports"][0]["hostPort"] = json!(8088);
    ported["spec"]["containers"][0]["ports"][0]["hostIP"] = json!(far.address().to_string());
    ported["spec"]["securityContext"] = json!({"sysctls": [{"name": "net.ipv4.ip_local_port_range", "value": "20000 30000"},
            {"name": "net.ipv4.ip_unprivileged_port_start", "value": "1024"}]});
    let mut on_host = pair.web("on-host", far)?;
    on_host["spec"]["hostNetwork"] = json!(true);
    on_host["spec"]["containers"][0]["ports"][0]["hostPort"] = json!(8080);
    let client = pod(
        "client",
        json!({
            "nodeName": server.name(), "terminationGracePeriodSeconds": 0,
            "hostAliases": [{"ip": far.address().to_string(), "hostnames": ["elsewhere.test"]}],
            "dnsConfig": {"searches": [format!("spread.{domain}")], "options": [{"name": "ndots", "value": "2"}]},
            "containers": [{"name": "main", "image": server.image("v1")?, "command": ["sleep", "1000"]}],
        }),
    );
    let service = |name: &str, spec: Value| {
        let mut service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"selector": {"of": "both"}, "ports": [{"port": 80, "targetPort": "http"}]}});
        for (key, value) in spec.as_object().into_iter().flatten() {
            service["spec"][key] = value.clone();
        }
        service
    };
    ns.apply(&[
        member("near", server)?,
        member("away", far)?,
        ported,
        on_host,
        client,
        service("both", json!({})),
        service("spread", json!({"clusterIP": "None"})),
    ])?;
    let near = address_of(&ns, "near")?;
    let away = address_of(&ns, "away")?;
    for name in ["client", "ported"] {
        ns.wait_ready(name)?;
    }
    members_are_found(&ns, &near, &away)?;
    ports_of_the_host_answer(&pair, &ns)?;
    let seen = inside(&ns, "client", "cat /etc/hosts /etc/resolv.conf")?;
    has(&seen, &["elsewhere.test", &format!("spread.{domain}"), "ndots:2"])?;
    // The pod network has its own default for the second setting.
    let settings = "cd /proc/sys/net/ipv4; cat ip_local_port_range ip_unprivileged_port_start";
    has(&inside(&ns, "ported", settings)?, &["20000\t30000\n1024"])
}

/// Finds the backends by their Service, by the headless Service and by their own names, from both nodes.
fn members_are_found(ns: &Namespace<'_>, near: &str, away: &str) -> Result<()> {
    let many = "for i in 1 2 3 4 5 6 7 8 9 10; do wget -q -O - http://both/ || echo failed; done";
    for pod in ["client", "ported"] {
        eventually("both members of the service", || {
            let text = inside(ns, pod, many)?;
            ensure!(!text.contains("failed"), "{text}");
            has(&text, &["Hello from near", "Hello from away"])
        })?;
        let name = format!("spread.{}.svc.cluster.local", ns.name());
        eventually("the members' addresses", || {
            has(&inside(ns, pod, &format!("nslookup {name}"))?, &[near, away])
        })?;
    }
    // The client resolves the name through its own search path, and connects directly to the pod.
    has(
        &inside(ns, "client", "wget -q -O - http://away:8080/")?,
        &["Hello from away"],
    )?;
    has(
        &inside(ns, "ported", "wget -q -O - http://near.spread:8080/")?,
        &["Hello from near"],
    )
}

fn ports_of_the_host_answer(pair: &Pair, ns: &Namespace<'_>) -> Result<()> {
    let server = &pair.server;
    let far = &pair.far;
    eventually("the host's port", || {
        let answer = get(server.link().netns(), &format!("{}:8088", far.address()))?;
        has(&answer, &["Hello from ported"])
    })?;
    has(
        &inside(ns, "client", "wget -q -O - http://elsewhere.test:8088/")?,
        &["Hello from ported"],
    )?;
    ensure!(
        get(far.link().netns(), "127.0.0.1:8088").is_err(),
        "the port is open on an address that was not asked for"
    );
    // A pod on the host network has the node's address, and its server listens on the host itself.
    let on_host = ns.wait_ready("on-host")?.status.context("a status")?;
    let address = far.address().to_string();
    ensure!(on_host.pod_ip.as_ref() == Some(&address), "{:?}", on_host.pod_ip);
    for url in ["http://elsewhere.test:8080/", &format!("http://{address}:8080/")] {
        has(
            &inside(ns, "client", &format!("wget -q -O - {url}"))?,
            &["Hello from"],
        )?;
    }
    has(&get(far.link().netns(), "127.0.0.1:8080")?, &["Hello from"])
}

fn lost_packets_and_new_policies_on_the_way_between_nodes(user: User) -> Result<()> {
    let pair = Pair::start(user, user)?;
    let server = &pair.server;
    let far = &pair.far;
    let ns = server.namespace()?;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "far"},
        "spec": {"type": "NodePort", "selector": {"app": "there"}, "ports": [{"port": 80, "targetPort": "http"}]}});
    ns.apply(&[pair.web("here", server)?, pair.web("there", far)?, service])?;
    let there = address_of(&ns, "there")?;
    ns.wait_ready("here")?;
    let ways = [format!("http://{there}:8080/"), "http://far/".to_owned()];
    for url in &ways {
        eventually("an answer", || {
            has(
                &inside(&ns, "here", &format!("timeout 2 wget -q -O - {url}"))?,
                &["Hello from there"],
            )
        })?;
    }

    the_backend_sees_its_client(&ns, &ways)?;

    // The transfer has seven megabytes of reproducible data, while the link loses packets in both directions.
    const NUMBERS: &str = "seq 1 1000000";
    inside(&ns, "there", &format!("{NUMBERS} >/tmp/www/numbers"))?;
    let expected = inside(&ns, "here", &format!("{NUMBERS} | busybox md5sum"))?;
    far.link().lose_packets(3)?;
    for url in &ways {
        let begun = Instant::now();
        let sum = inside(
            &ns,
            "here",
            &format!("wget -q -O - {url}numbers | busybox md5sum"),
        )?;
        ensure!(sum == expected, "{url}: {sum} is not {expected}");
        println!(
            "7 MB from {url} with 3 of 100 packets lost: {:?}",
            begun.elapsed()
        );
    }
    far.link().rejoin()?;
    let port = ns.node_address("far")?.to_string();
    let ask_from_host = || get(server.link().netns(), &port);
    has(&ask_from_host()?, &["Hello from there"])?;
    policies_reach_another_node_soon(&ns, &ways, ask_from_host)
}

fn the_backend_sees_its_client(ns: &Namespace<'_>, ways: &[String]) -> Result<()> {
    let script = "mkdir /tmp/www/cgi-bin && cd /tmp/www/cgi-bin && printf '#!/bin/sh\\necho\\necho $REMOTE_ADDR\\n' >who && chmod +x who";
    inside(ns, "there", script)?;
    let here = address_of(ns, "here")?;
    for url in ways {
        let seen = inside(ns, "here", &format!("wget -q -O - {url}cgi-bin/who"))?;
        ensure!(
            seen.trim().trim_end_matches(']').ends_with(&here),
            "{url}: {seen} is not {here}"
        );
    }
    Ok(())
}

/// A policy isolates the far pod while the near one keeps sending requests. The near host's own programs get
/// no exemption.
fn policies_reach_another_node_soon(
    ns: &Namespace<'_>,
    ways: &[String],
    ask_from_host: impl Fn() -> Result<String>,
) -> Result<()> {
    for (number, url) in ways.iter().enumerate() {
        // The script prints the time of the first unanswered request, by a clock that all hosts share.
        let script = format!(
            "while read now rest </proc/uptime && timeout 1 wget -q -O /dev/null {url}; do echo answered; done; echo $now"
        );
        let mut asking = ns.kubectl_in_background(["exec", "here", "--", "sh", "-c", &script])?;
        asking.line(|line| line == "answered")?;
        let name = format!("closed-{number}");
        ns.apply(&[json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name},
            "spec": {"podSelector": {"matchLabels": {"app": "there"}}, "policyTypes": ["Ingress"]},
        })])?;
        let applied = uptime()?;
        let refused = asking.line(|line| line.parse::<f64>().is_ok())?;
        let took = refused.parse::<f64>()? - applied;
        println!("{url} is closed {took:.2} s after the policy was there");
        ensure!(took < POLICY_DEADLINE, "{url}: {took} s");
        // The host's request takes another path than the pod's, and each path gets the policy at its own
        // moment.
        while ask_from_host().is_ok() {
            ensure!(
                uptime()? - applied < POLICY_DEADLINE,
                "another node's host gets around the policy"
            );
        }
        ns.kubectl(["delete", "networkpolicy", &name]).succeeds()?;
        eventually("an answer", || {
            has(
                &inside(ns, "here", &format!("timeout 2 wget -q -O - {url}"))?,
                &["Hello from there"],
            )
        })?;
    }
    Ok(())
}

/// Returns the seconds since boot.
fn uptime() -> Result<f64> {
    let text = std::fs::read_to_string("/proc/uptime")?;
    let first = text.split(' ').next().context("a number")?;
    Ok(first.parse()?)
}

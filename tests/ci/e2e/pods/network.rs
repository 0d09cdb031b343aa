//! Services and DNS, seen from a pod and from the host.

use std::{
    net::TcpStream,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use serde_json::json;
use skiff_tests::{
    Cluster, deadline, eventually, has_condition, pod, run, shell_pod, web_deployment, web_service,
};

use crate::{has, has_columns, same};

skiff_tests::cases! {
    shared:
        names_resolve_as_the_specification_says,
        a_service_answers_inside_and_outside,
        a_service_without_endpoints_refuses_at_once,
        listeners_follow_readiness,
        what_services_carry_is_shown,
        a_local_service_tells_balancers_whether_this_node_has_endpoints,
        a_node_port_that_was_taken_is_listened_on_when_it_is_free;
}

fn names_resolve_as_the_specification_says(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let web = json!({"hostname": "one", "subdomain": "headless", "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "web", "image": image}]});
    ns.apply(&[
        pod("web", web),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "normal"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "headless"},
            "spec": {"clusterIP": "None", "selector": {"app": "web"}, "ports": [{"port": 80}]}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "outside"},
            "spec": {"type": "ExternalName", "externalName": "kubernetes.default.svc.cluster.local"}}),
        shell_pod("client", &image, "sleep 1000"),
    ])?;
    let address = ns
        .wait_ready("web")?
        .status
        .and_then(|status| status.pod_ip)
        .unwrap_or_default();
    ns.wait_ready("client")?;
    let normal = ns.cluster_address("normal")?.ip().to_string();
    let lookup = |name: &str| ns.kubectl(["exec", "client", "--", "nslookup", name]);
    let domain = format!("{}.svc.cluster.local", ns.name());
    let resolves = |name: String, to: &str| eventually("the name", || has(&lookup(&name).succeeds()?, &[to]));
    resolves(format!("normal.{domain}"), &normal)?;
    resolves(format!("headless.{domain}"), &address)?;
    resolves(format!("one.headless.{domain}"), &address)?;
    resolves(format!("outside.{domain}"), "10.96.0.1")?;
    let dns = "kube-dns.kube-system.svc.cluster.local";
    resolves(dns.to_owned(), &format!("{dns}\nAddress: 10.96.0.10"))?;
    resolves(
        format!("{}.{}.pod.cluster.local", address.replace('.', "-"), ns.name()),
        &address,
    )?;
    let missing = lookup(&format!("nobody.{domain}"));
    ensure!(
        missing.stdout.contains("NXDOMAIN")
            || missing.stderr.contains("NXDOMAIN")
            || missing.stdout.contains("can't find"),
        "{missing}"
    );
    // The Service resolves by its short names, which programs use.
    for name in [
        "normal".to_owned(),
        format!("normal.{}", ns.name()),
        format!("normal.{}.svc", ns.name()),
    ] {
        let url = format!("http://{name}/");
        eventually("the web server", || {
            has(
                &ns.kubectl(["exec", "client", "--", "wget", "-q", "-O", "-", &url])
                    .succeeds()?,
                &["Hello from one"],
            )
        })?;
    }
    let config = ns.kubectl("exec client -- cat /etc/resolv.conf").succeeds()?;
    has(
        &config,
        &[
            "nameserver 10.96.0.10",
            &format!("search {domain} svc.cluster.local cluster.local"),
            "options ndots:5",
        ],
    )?;
    has(&ns.kubectl("exec web -- hostname -f").succeeds()?, &["one"])
}

fn a_service_answers_inside_and_outside(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    ns.apply(&[
        web_deployment("web", &image, 2),
        web_service("web"),
        shell_pod("client", &image, "sleep 1000"),
    ])?;
    ns.wait_rolled_out("web")?;
    ns.wait_ready("client")?;
    let script = "for i in 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20; do wget -q -O - http://web/ || echo failed; done";
    eventually("the service", || {
        has(
            &ns.kubectl("exec client -- wget -q -O - http://web/").succeeds()?,
            &["Hello from web-"],
        )
    })?;
    let text = ns
        .kubectl(["exec", "client", "--", "sh", "-c", script])
        .succeeds()?;
    ensure!(!text.contains("failed") && text.lines().count() == 20, "{text}");
    for pod in ns.pods("app=web")? {
        has(&text, &[&pod])?;
    }
    let address = ns.node_address("web")?;
    eventually("the node port", || {
        use std::io::{Read, Write};
        let mut stream = std::net::TcpStream::connect(address)?;
        write!(stream, "GET / HTTP/1.0\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        has(&answer, &["Hello from web-"])
    })?;
    ns.kubectl("label service web service.kubernetes.io/service-proxy-name=other")
        .succeeds()?;
    eventually("the Service to be left alone", || {
        ensure!(
            std::net::TcpStream::connect(address).is_err(),
            "the node port answers"
        );
        // The name still resolves.
        has(
            &ns.kubectl("exec client -- wget -q -O - http://web/").fails(1)?,
            &["refused"],
        )
    })
}

fn a_local_service_tells_balancers_whether_this_node_has_endpoints(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    // These ports are unused on this machine.
    let free = || web_service("any")["spec"]["ports"][0]["nodePort"].clone();
    let mut service = web_service("web");
    let spec = &mut service["spec"];
    spec["type"] = json!("LoadBalancer");
    spec["externalTrafficPolicy"] = json!("Local");
    spec["healthCheckNodePort"] = free();
    spec["ports"][0]["port"] = free();
    let port = &spec["healthCheckNodePort"];
    let url = format!("http://127.0.0.1:{port}/");
    let health = || {
        run(Command::new("curl").args(["-sS", "--max-time", "5", "-w", " answered %{http_code}", &url]))?
            .succeeds()
    };
    ns.apply(&[web_deployment("web", &cluster.image("v1")?, 1), service])?;
    eventually("the endpoint to be told", || {
        has(&health()?, &["\"localEndpoints\":1", "answered 200"])
    })?;
    ns.kubectl("scale deployment web --replicas 0").succeeds()?;
    eventually("its end to be told", || {
        has(&health()?, &["\"localEndpoints\":0", "answered 503"])
    })?;
    let sctp = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "sctp"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "protocol": "SCTP"}]}});
    let warned = ns.kubectl_with_input("apply -f -", sctp.to_string());
    has(&warned.stderr, &["Warning:", "SCTP is not supported"])?;
    warned.succeeds().map(drop)
}

fn a_service_without_endpoints_refuses_at_once(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    ns.apply(&[
        web_service("web"),
        shell_pod("client", &cluster.image("v1")?, "sleep 1000"),
    ])?;
    ns.wait_ready("client")?;
    let begin = std::time::Instant::now();
    let address = ns.cluster_address("web")?;
    let output = ns.kubectl(format!(
        "exec client -- nc -w 60 {} {}",
        address.ip(),
        address.port()
    ));
    same(output.code, 1)?;
    has(&output.stderr, &["refused"])?;
    skiff_test_skip::record_time(
        "service-without-endpoints-refuses",
        begin.elapsed(),
        Duration::from_secs(5),
    );
    ensure!(
        std::net::TcpStream::connect(ns.node_address("web")?).is_err(),
        "the node port answers"
    );
    Ok(())
}

/// Measures from the condition that decides a pod's readiness, through its status and the EndpointSlice, to
/// the listener.
fn listeners_follow_readiness(cluster: &Cluster) -> Result<()> {
    const GATE: &str = "example.test/open";
    let ns = cluster.namespace()?;
    let web = json!({"terminationGracePeriodSeconds": 0, "readinessGates": [{"conditionType": GATE}],
        "containers": [{"name": "web", "image": cluster.image("v1")?, "ports": [{"name": "http", "containerPort": 8080}]}]});
    ns.apply(&[pod("web", web), web_service("web")])?;
    let runs = |pod: &Pod| has_condition(pod, "ContainersReady");
    ns.wait_pod("web", "to lack nothing but our word", runs)?;
    let address = ns.node_address("web")?;
    let pods: Api<Pod> = ns.api();
    let follows = |open: bool| -> Result<Duration> {
        let status = if open { "True" } else { "False" };
        let word = json!({"status": {"conditions": [{"type": GATE, "status": status}]}});
        let begun = Instant::now();
        cluster.block_on(pods.patch_status("web", &PatchParams::default(), &Patch::Strategic(word)))?;
        while TcpStream::connect(address).is_ok() != open {
            ensure!(begun.elapsed() < deadline(), "the listener does not follow");
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(begun.elapsed())
    };
    follows(false)?;
    for open in [true, false, true, false] {
        skiff_test_skip::record_time(
            "listener-follows-readiness",
            follows(open)?,
            Duration::from_millis(100),
        );
    }
    Ok(())
}

fn what_services_carry_is_shown(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let ask = "while true; do wget -q -O /dev/null http://web/; nc -w 1 closed 80; sleep 0.05; done";
    ns.apply(&[
        web_deployment("web", &image, 2),
        web_service("web"),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "closed"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 9}]}}),
        shell_pod("client", &image, ask),
    ])?;
    ns.wait_rolled_out("web")?;
    let address = ns.node_address("web")?;
    let _open = eventually("the node port", || Ok(TcpStream::connect(address)?))?;
    let filter = format!("{}/", ns.name());
    eventually("the services' figures", || {
        let words = ["services", &filter, "--backends", "--interval", "0.5"];
        let table = cluster.skiff(words).succeeds()?;
        shows_traffic(&table).with_context(|| table)
    })
}

/// Checks the rows of the Service `web`, with an open connection, and of `closed`, whose backends refuse.
/// Each has two backends.
fn shows_traffic(table: &str) -> Result<()> {
    has_columns(
        table,
        "SERVICE,PORT,CONNECTIONS,RATE,IN-FLIGHT,FAILED,RETRIED,CONNECT P50/P99,RECEIVED,SENT",
    )?;
    let cells = |line: &'_ str| -> Vec<String> {
        let cells = line.split("  ").map(|cell| cell.trim().to_owned());
        cells.filter(|cell| !cell.is_empty()).collect()
    };
    let rows: Vec<Vec<String>> = table.lines().skip(1).map(cells).collect();
    let [closed, _, _, web, backends @ ..] = &rows[..] else {
        bail!("too few lines");
    };
    let number = |cell: &str| -> Result<f64> { Ok(cell.trim_end_matches(['/', 's', ' ', '%']).parse()?) };
    ensure!(number(&closed[5])? > 0.0, "no failure");
    ensure!(number(&web[2])? >= 10.0, "too few connections for shares");
    ensure!(number(&web[3])? > 0.0, "no rate");
    ensure!(number(&web[4])? >= 1.0, "nothing in flight");
    same(web[5].as_str(), "0")?;
    ensure!(!web[7].contains('-'), "no times");
    ensure!(web[8] != "0 B" && web[9] != "0 B", "no bytes");
    same(backends.len(), 2)?;
    for backend in backends {
        let share = number(&backend[2])?;
        ensure!((25.0..=75.0).contains(&share), "an odd share");
    }
    Ok(())
}

fn a_node_port_that_was_taken_is_listened_on_when_it_is_free(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    // Another process holds the port; only the API can say which port is free.
    ns.apply(&[web_service("first")])?;
    let port = ns.node_address("first")?.port();
    let holder = eventually("the port", || Ok(std::net::TcpListener::bind(("0.0.0.0", port))?))?;
    ns.kubectl("delete service first").succeeds()?;
    let mut service = web_service("web");
    service["spec"]["ports"][0]["nodePort"] = json!(port);
    ns.apply(&[web_deployment("web", &image, 1), service])?;
    ns.wait_rolled_out("web")?;
    eventually("the event", || {
        let events = ns
            .kubectl("get events --field-selector involvedObject.kind=Service")
            .succeeds()?;
        has(
            &events,
            &[
                "Warning",
                "FailedToListen",
                "service/web",
                &format!(":{port}"),
                "in use",
            ],
        )
    })?;
    drop(holder);
    eventually("the web server", || {
        use std::io::{Read, Write};
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", port))?;
        write!(stream, "GET / HTTP/1.0\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        has(&answer, &["Hello from web-"])
    })
}

//! No Service or pod takes a port of skiff's own or of another namespace, or poses as a registry.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{
    Background, Host, Lan, Namespace, Netns, Role, User, deadline, eventually, pod, web_deployment,
};

use crate::has;

skiff_tests::cases! {
    ordinary:
        services_and_host_ports_cannot_take_the_ports_of_skiff,
        the_ingress_yields_to_a_load_balancer_and_then_keeps_its_ports,
        a_tenant_takes_neither_a_neighbours_port_nor_the_place_of_a_registry;
}

/// Returns the whole response to `GET /` for the host `shop.test`.
pub(super) fn get(from: &Netns, to: SocketAddr) -> Result<String> {
    let mut stream = from.inside(|| TcpStream::connect_timeout(&to, deadline()))?;
    stream.set_read_timeout(Some(deadline()))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Returns the reason and message of each event of an object.
pub(super) fn events(ns: &Namespace<'_>, name: &str) -> Result<String> {
    let columns = "custom-columns=:.reason,:.message";
    ns.kubectl(format!(
        "get events --field-selector involvedObject.name={name} -o {columns}"
    ))
    .succeeds()
}

/// A Service of the deployment `web`, with these further fields.
fn service(name: &str, ports: &[(&str, u16)], mut spec: Value) -> Value {
    let port = |(protocol, port): &(&str, u16)| json!({"name": format!("p{port}"), "protocol": protocol, "port": port, "targetPort": 8080});
    spec["ports"] = ports.iter().map(port).collect();
    spec["selector"] = json!({"app": "web"});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

fn wait_refused(ns: &Namespace<'_>, name: &str, owner: &str) -> Result<()> {
    let message = format!("the port is reserved for {owner}");
    eventually("the event", || has(&events(ns, name)?, &[&message]))
}

fn wait_answer(host: &Host, port: u16, text: &str) -> Result<()> {
    let to = (host.address(), port).into();
    eventually("the answer", || has(&get(host.link().netns(), to)?, &[text]))
}

fn services_and_host_ports_cannot_take_the_ports_of_skiff(user: User) -> Result<()> {
    const API: u16 = 7443;
    const CONFIGURED: u16 = 7444;
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let start_server = || -> Result<Background> {
        let server = Background::start(&mut host.skiff_command(format!("server --port {API}"))?)?;
        eventually("the server", || {
            host.kubectl("get serviceaccount default").succeeds()
        })?;
        Ok(server)
    };
    let server = start_server()?;
    let config = host.home().join("config.yaml");
    std::fs::write(&config, format!("port: {CONFIGURED}\n"))?;
    let options = host.node_options().join(" ");
    host.start(format!(
        "agent --local-server --config {} {options}",
        config.display()
    ))?;
    let ns = host.namespace()?;
    let other = host.namespace()?;
    let image = host.image("v1")?;

    let external = || json!({"externalIPs": [host.address()]});
    let mut objects = vec![web_deployment("web", &image, 1)];
    let taken = [
        ("api", "TCP", API, "the API server"),
        ("configured", "TCP", CONFIGURED, "the API server"),
        ("usual", "TCP", 6443, "the API server"),
        ("kubelet", "TCP", 10250, "the kubelet endpoint"),
        ("health", "TCP", 10256, "the health checks of the Service proxy"),
        ("tunnel", "UDP", 51820, "the tunnel"),
        ("relay", "TCP", 51820, "the relay"),
    ];
    for (free, (name, protocol, port, _)) in (9000..).zip(taken) {
        objects.push(service(name, &[(protocol, port), ("TCP", free)], external()));
    }
    objects.push(service(
        "balancer",
        &[("TCP", 6443)],
        json!({"type": "LoadBalancer"}),
    ));
    for (name, port) in [("host-api", API), ("host-forwarder", 6440)] {
        let container =
            json!({"name": "web", "image": image, "ports": [{"containerPort": 8080, "hostPort": port}]});
        objects.push(pod(
            name,
            json!({"terminationGracePeriodSeconds": 0, "containers": [container]}),
        ));
    }
    // This Service has no endpoints, and so no listener.
    other
        .kubectl("create service nodeport idle --tcp 80 --node-port 30080")
        .succeeds()?;
    let thief = ns.kubectl("create service loadbalancer thief --tcp 30080");
    has(&thief.fails(1)?, &["already allocated"])?;
    let cluster_ip = |namespace: &str, name: &str| {
        host.kubectl(format!(
            "get service -n {namespace} {name} -o jsonpath={{.spec.clusterIP}}"
        ))
        .succeeds()
    };
    let dns = cluster_ip("kube-system", "kube-dns")?;
    let idle = cluster_ip(other.name(), "idle")?;
    let inside = json!({"externalIPs": [dns, idle, host.address()]});
    objects.push(service(
        "inside",
        &[("UDP", 53), ("TCP", 80), ("TCP", 9100)],
        inside,
    ));
    ns.apply(&objects)?;

    for (free, (name, _, _, owner)) in (9000..).zip(taken) {
        wait_refused(&ns, name, owner)?;
        wait_answer(&host, free, "Hello from web-")?;
    }
    wait_refused(&ns, "balancer", "the API server")?;
    wait_refused(&ns, "host-api", "the API server")?;
    wait_refused(&ns, "host-forwarder", "the API forwarder")?;
    // Cluster IPs are not captured.
    wait_answer(&host, 9100, "Hello from web-")?;
    let lookup = ns.kubectl(format!(
        "exec deploy/web -- nslookup idle.{}.svc.cluster.local",
        other.name()
    ));
    has(&lookup.succeeds()?, &[&idle])?;
    ns.kubectl(format!("exec deploy/web -- wget -qO- {idle}"))
        .fails(1)?;

    drop(server);
    for port in [API, CONFIGURED, 6443] {
        let connected = host.inside(|| TcpStream::connect((host.address(), port)));
        ensure!(connected.is_err(), "something listens on {port}");
    }
    start_server().map(drop)
}

fn the_ingress_yields_to_a_load_balancer_and_then_keeps_its_ports(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(host.node_options()).succeeds()?;
    let ns = host.namespace()?;
    let tenant = host.namespace()?;
    ns.apply(&[
        web_deployment("web", &host.image("v1")?, 1),
        service("web", &[("TCP", 80)], json!({})),
    ])?;
    let external = || json!({"externalIPs": [host.address()]});
    tenant.apply(&[
        web_deployment("web", &host.image("v2")?, 1),
        service("balancer", &[("TCP", 8080)], json!({"type": "LoadBalancer"})),
        service("external", &[("TCP", 8443)], external()),
    ])?;
    wait_answer(&host, 8080, "Bye from web-")?;
    wait_answer(&host, 8443, "Bye from web-")?;

    ns.kubectl("create ingress shop --rule shop.test/*=web:80")
        .succeeds()?;
    wait_refused(&tenant, "external", "the built-in Ingress")?;
    let listeners = || host.get_raw(&format!("/api/v1/nodes/{}/proxy/ingress", host.name()));
    eventually("the HTTPS port", || has(&listeners()?, &[":8443"]))?;
    has(
        &get(host.link().netns(), (host.address(), 8080).into())?,
        &["Bye from web-"],
    )?;
    tenant.kubectl("delete service balancer").succeeds()?;
    wait_answer(&host, 8080, "Hello from web-")?;

    // The next agent lists the Services before the Ingresses, with and without inherited listeners.
    tenant.apply(&[service("late", &[("TCP", 8080), ("TCP", 9000)], external())])?;
    wait_refused(&tenant, "late", "the built-in Ingress")?;
    let agents = host.processes_with(Role::Agent);
    agents.iter().for_each(|agent| agent.kill());
    eventually("the agent's end", || {
        ensure!(!agents.iter().any(|agent| agent.is_alive()));
        Ok(())
    })?;
    wait_answer(&host, 9000, "Bye from web-")?;
    wait_answer(&host, 8080, "Hello from web-")?;
    host.down().succeeds()?;
    host.up(host.node_options()).succeeds()?;
    wait_answer(&host, 9000, "Bye from web-")?;
    wait_answer(&host, 8080, "Hello from web-")?;

    ns.kubectl("delete ingress shop").succeeds()?;
    wait_answer(&host, 8080, "Bye from web-")
}

fn a_tenant_takes_neither_a_neighbours_port_nor_the_place_of_a_registry(user: User) -> Result<()> {
    const SECOND: [u8; 4] = [198, 18, 0, 1];
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let mut options = host.node_options();
    options.push("--registry-mirror=mirror.test=localhost:5000".to_owned());
    host.up(options.clone()).succeeds()?;
    // Red's name sorts first, and its Service is the older one.
    let mut namespaces = [host.namespace()?, host.namespace()?];
    namespaces.sort_by_key(|ns| ns.name().to_owned());
    let [red, blue] = &namespaces;
    let balancer = |name, port| service(name, &[("TCP", port)], json!({"type": "LoadBalancer"}));
    red.apply(&[
        web_deployment("web", &host.image("v2")?, 1),
        balancer("outside", 7000),
        balancer("mirror", 5000),
    ])?;
    wait_answer(&host, 7000, "Bye from web-")?;
    blue.apply(&[
        web_deployment("web", &host.image("v1")?, 1),
        balancer("outside", 9000),
    ])?;
    wait_answer(&host, 9000, "Hello from web-")?;
    red.kubectl([
        "patch",
        "service/outside",
        "--type=json",
        "-p",
        r#"[{"op": "replace", "path": "/spec/ports/0/port", "value": 9000}]"#,
    ])
    .succeeds()?;
    wait_refused(red, "outside", "a Service of another namespace")?;
    wait_refused(red, "mirror", "a registry or mirror of the node")?;

    // A load balancer follows the machine's addresses.
    let second = SocketAddr::from((SECOND, 9000));
    host.link()
        .netns()
        .ip(&format!("address add {}/32 dev lo", second.ip()))?;
    eventually("the second address", || {
        has(&get(host.link().netns(), second)?, &["Hello from web-"])
    })?;

    // Red's node port leads to a real registry.
    let registry: SocketAddr = host.registry()?.address().parse()?;
    red.apply(&[
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "registry"},
            "spec": {"type": "NodePort", "ports": [{"port": 5000, "nodePort": 30500}]}}),
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": "registry", "labels": {"kubernetes.io/service-name": "registry"}},
            "ports": [{"name": "", "port": registry.port()}], "endpoints": [{"addresses": [registry.ip()]}]}),
    ])?;
    wait_answer(&host, 30500, "HTTP/1.1 200")?;
    let image = host
        .image("v1")?
        .replace(&registry.to_string(), "localhost:30500");
    let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [{"name": "web", "image": image}]});
    blue.apply(&[pod("puller", spec)])?;
    eventually("the refusal", || {
        has(&events(blue, "puller")?, &["--registry-service"])
    })?;
    has(
        &host.skiff(["image", "pull", &image]).fails(1)?,
        &["--registry-service"],
    )?;

    host.down().succeeds()?;
    options.push(format!("--registry-service={}/registry", red.name()));
    host.up(options).succeeds()?;
    blue.wait_ready("puller")?;
    wait_answer(&host, 9000, "Hello from web-")?;
    let shown = red
        .kubectl("get service outside -o jsonpath={.status.loadBalancer.ingress}")
        .succeeds()?;
    ensure!(!shown.contains("ip"), "red shows {shown}");
    blue.kubectl("delete service outside").succeeds()?;
    wait_answer(&host, 9000, "Bye from web-")
}

//! `examples/autoscaling` on two rootless nodes.

use std::{
    fs,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::json;
use skiff_tests::{Background, Host, Lan, Namespace, User, eventually, need, web_deployment};

use crate::has;

skiff_tests::cases! {
    ordinary: https_load_scales_a_deployment_out_and_in_and_a_rollout_fails_no_request;
}

const MANIFEST: &str = include_str!("../../../../examples/autoscaling/hello.yaml");

fn https_load_scales_a_deployment_out_and_in_and_a_rollout_fails_no_request(user: User) -> Result<()> {
    need("curl")?;
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let far = lan.host(user)?;
    server.up(server.node_options()).succeeds()?;
    far.join(&server, "")?;
    server.wait_nodes_ready(&[&server, &far])?;
    let ns = server.namespace()?;
    let image = server.image("v1")?;

    let tls = rcgen::generate_simple_self_signed(["hello.test".to_owned()])?;
    let certificate = server.home().join("hello.crt");
    fs::write(&certificate, tls.cert.pem())?;
    ns.apply(&[json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "hello-tls"}, "type": "kubernetes.io/tls",
        "stringData": {"tls.crt": tls.cert.pem(), "tls.key": tls.signing_key.serialize_pem()}})])?;
    let manifest = MANIFEST.replace("127.0.0.1:5000/hello:v1", &image);
    ns.kubectl_with_input("apply -f -", manifest).succeeds()?;
    start_cpu_load(&ns, &image)?;
    let hosts = [&server, &far];
    for host in hosts {
        eventually("the Ingress answers", || send(host, &certificate, 1))?;
    }

    let is_done = AtomicBool::new(false);
    let answers = thread::scope(|scope| {
        let load = scope.spawn(|| {
            let rounds = hosts
                .iter()
                .cycle()
                .take_while(|_| !is_done.load(Ordering::Relaxed));
            rounds
                .map(|host| send(host, &certificate, 20))
                .collect::<Result<String>>()
        });
        let scaled = scale_out_and_roll(&ns, hosts).and_then(|()| dashboard_shows_the_load(&server));
        is_done.store(true, Ordering::Relaxed);
        let answers = load
            .join()
            .expect("the load thread")
            .context("a request failed")?;
        scaled.map(|()| answers)
    })?;
    has(&answers, &["Hello from hello-", "Bye from hello-"])?;

    let at_once = r#"{"spec":{"behavior":{"scaleDown":{"stabilizationWindowSeconds":0}}}}"#;
    ns.kubectl(["patch", "hpa", "hello", "--patch", at_once])
        .succeeds()?;
    wait_replicas(&ns, "hello", |replicas| replicas == 1)?;
    wait_replicas(&ns, "busy", |replicas| replicas == 2)?;
    let reasons = [
        "Service metric requests_per_second above target",
        "New size: 1; reason: All metrics below target",
        "New size: 2; reason: cpu resource utilization",
    ];
    eventually("the events", || {
        has(&ns.kubectl("describe hpa").succeeds()?, &reasons)
    })
}

/// Starts a Deployment that uses a few times the CPU that it requests, with an `autoscaling/v1` autoscaler.
fn start_cpu_load(ns: &Namespace<'_>, image: &str) -> Result<()> {
    let mut busy = web_deployment("busy", image, 1);
    let script = "while sleep 0.2; do i=0; while [ $i -lt 1000 ]; do i=$((i + 1)); done; done";
    busy["spec"]["template"]["spec"]["containers"] = json!([{"name": "busy", "image": image, "command": ["sh", "-c", script], "resources": {"requests": {"cpu": "1m"}}}]);
    let autoscaler = json!({"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "busy"},
        "spec": {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "busy"}, "maxReplicas": 2}});
    ns.apply(&[busy, autoscaler]).map(drop)
}

fn scale_out_and_roll(ns: &Namespace<'_>, hosts: [&Host; 2]) -> Result<()> {
    wait_replicas(ns, "hello", |replicas| replicas > 1)?;
    let image = format!("web={}", ns.cluster().image("v2")?);
    ns.kubectl(["set", "image", "deployment/hello", &image])
        .succeeds()?;
    ns.kubectl("rollout status deployment/hello --timeout=60s")
        .succeeds()?;
    // The load goes on until the old pods have stopped.
    eventually("the old pods are gone", || {
        let images = ns
            .kubectl("get pods -l app=hello -o jsonpath={..spec.containers[0].image}")
            .succeeds()?;
        ensure!(!images.contains(":v1"), "{images}");
        Ok(())
    })?;
    let nodes = ns.kubectl("top nodes").succeeds()?;
    ensure!(!nodes.contains("unknown"), "{nodes}");
    has(&nodes, &hosts.map(Host::name))?;
    has(
        &ns.kubectl("top pods --containers").succeeds()?,
        &["hello-", "web", "busy-", "Mi"],
    )
}

fn dashboard_shows_the_load(server: &Host) -> Result<()> {
    let mut dashboard = Background::start(&mut server.skiff_command("dashboard --no-browser")?)?;
    let url = dashboard.line(|line| line.starts_with("http://127.0.0.1:"))?;
    let (origin, token) = url.split_once("/#token=").context("a token in the URL")?;
    let shows = |path: &str, is_shown: fn(&str) -> bool| {
        let mut curl = server.link().netns().command("curl");
        curl.args(["-sSN", "--noproxy", "*", "--oauth2-bearer", token]);
        curl.arg(format!("{origin}/api/page?url={path}"));
        Background::start(&mut curl)?.line(is_shown).map(drop)
    };
    shows("/", |page| page.contains("CPU over time"))?;
    shows("/map", |page| {
        page.contains(" req/s") && !page.contains(">0 req/s") && page.contains("requests_per_second")
    })
}

/// Sends requests to the Ingress of a node, 40 a second, and returns the answers. Fails unless all succeed.
fn send(host: &Host, certificate: &Path, count: usize) -> Result<String> {
    let options = format!(
        "--fail --fail-early -sS --noproxy * --max-time 20 --rate 40/s --cacert {} --resolve hello.test:8443:{} https://hello.test:8443/?[1-{count}]",
        certificate.display(),
        host.address()
    );
    host.run("curl", options.as_str())?.succeeds()
}

/// Waits until a Deployment has a wanted number of replicas, all ready.
fn wait_replicas(ns: &Namespace<'_>, name: &str, is_wanted: impl Fn(i32) -> bool) -> Result<()> {
    let is_met = |deployment: Option<&Deployment>| {
        deployment.is_some_and(|deployment| {
            let ready = deployment
                .status
                .as_ref()
                .and_then(|status| status.ready_replicas);
            ready == deployment.spec.replicas && ready.is_some_and(&is_wanted)
        })
    };
    let waited = ns.wait(name, "to be scaled", is_met).map(drop);
    waited.with_context(|| ns.kubectl(["describe", "hpa", name]).to_string())
}

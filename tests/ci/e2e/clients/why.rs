//! `skiff why`, and the dashboard's views of the same broken applications.

use std::{fs, process::Command};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{
    Browser, Host, Lan, Namespace, User, eventually, need, run, shell_pod, web_deployment, web_service,
};

use super::dashboard::Dashboard;
use crate::{has, ingress::gateway, same};

skiff_tests::cases! {
    ordinary: the_command_and_the_dashboard_explain_broken_applications;
}

const LOOPBACK: &str = "Service shy connects to port 8080, but the pod listens only on 127.0.0.1:8080";
const LAST_LINE: &str = "Last log line: no <b>database";
const NO_SECRET: &str = "secret \"absent\" not found";
const HOLDER: &str = "held by ConfigMap leftover (finalizer a.test/cleanup)";
const PASSWORD: &str = "hunter2";
/// The elements that reach beyond the window, or clip their content.
const OVERFLOWING: &str = "[...document.querySelectorAll('header *, main *')]
    .filter(e => e.getBoundingClientRect().right > 390 || (e.matches('div, td, section') && e.scrollWidth > e.clientWidth + 1))
    .map(e => e.outerHTML.slice(0, 200))";

fn the_command_and_the_dashboard_explain_broken_applications(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up(host.node_options()).succeeds()?;
    let ns = host.namespace()?;
    deploy(&host, &ns)?;
    command(&host, &ns)?;
    a_warning_lasts_as_long_as_its_fault(&host, &ns)?;
    tenant(&host, &ns)?;
    let browser = host.inside(Browser::start)?;
    let dashboard = Dashboard::start(&mut host.skiff_command("dashboard --no-browser")?)?;
    host.inside(|| {
        browser.emulate_phone(390)?;
        let show = |path: &str, texts: &[&str]| {
            dashboard.open(&browser, &path.replace("NS", ns.name()))?;
            texts
                .iter()
                .try_for_each(|text| browser.wait_text("main", text))?;
            same(browser.evaluate(OVERFLOWING)?, json!([])).context(path.to_owned())
        };
        views(&host, &browser, show)?;
        releases(&host, &ns, &browser, show)
    })?;
    the_advised_command_frees_a_stuck_namespace(&host)
}

fn deploy(host: &Host, ns: &Namespace) -> Result<()> {
    gateway::prepare(ns, host, host)?;
    // Its default backend serves only these hosts, and curl takes the second for the loopback address.
    let spec = json!({"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}, "rules": [{"host": "*.a.localhost"}, {"host": "a.localhost"}]});
    ns.apply(&[json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "fallback"}, "spec": spec})])?;
    let image = host.image("v1")?;
    let server = |name, script| {
        let mut deployment = web_deployment(name, &image, 1);
        let container = &mut deployment["spec"]["template"]["spec"]["containers"][0];
        container["command"] = json!(["sh", "-c", script]);
        container["readinessProbe"] = Value::Null;
        [deployment, web_service(name)]
    };
    let mut lacking = shell_pod("lacking", &image, "true");
    lacking["spec"]["volumes"] = json!([{"name": "v", "secret": {"secretName": "absent"}}]);
    lacking["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    let mut waiting = shell_pod("waiting", &image, "true");
    waiting["spec"]["initContainers"] = json!([{"name": "wait", "image": image, "command": ["sh", "-c", "until nc db 5432; do sleep 5; done"]}]);
    let mut rooted = shell_pod("rooted", &image, "true");
    rooted["spec"]["securityContext"] = json!({"runAsNonRoot": true});
    ns.apply(
        &[
            [waiting, rooted],
            server("shy", "httpd -f -p 127.0.0.1:8080"),
            server("odd", "httpd -f -p 9090"),
            server("nap", "httpd -f -p 8080"),
            server(
                "crash",
                r"echo -e 'up\n\033[31mno <b>database\033]0;title\007\n'; echo '`up`' >/dev/termination-log; exit 7",
            ),
            [lacking, gateway::gateway(&[("HTTP", 8000)])],
        ]
        .concat(),
    )?;
    for words in [
        "annotate service nap skiff.dev/sleep-after=100ms",
        "create ingress shop --rule /shy*=shy:80 --rule /*=web:80",
        "create ingress foreign --class alb --rule foreign.test/*=odd:80",
        "expose deployment web --name port --type NodePort",
        "expose deployment web --name balancer --type LoadBalancer --port 8001 --target-port 8080",
        &format!("create cronjob yearly --schedule @yearly --image {image}"),
    ] {
        ns.kubectl(words).succeeds()?;
    }
    // The namespace counts as stuck only after 30 s, which pass during the other steps.
    for words in [
        "create namespace old",
        "-n old create configmap leftover",
        r#"-n old patch configmap leftover -p {"metadata":{"finalizers":["a.test/cleanup"]}}"#,
        "delete namespace old --wait=false",
    ] {
        host.kubectl(words).succeeds()?;
    }
    Ok(())
}

fn the_advised_command_frees_a_stuck_namespace(host: &Host) -> Result<()> {
    for words in ["why -n old", "why namespace/old", "why -A"] {
        eventually(words, || {
            has(&host.skiff(words).stdout, &["Namespace old: Terminating", HOLDER])
        })?;
    }
    let advice = host.skiff("why -n old").stdout;
    let command = advice.split('`').find_map(|code| code.strip_prefix("kubectl "));
    host.kubectl(command.context("a command")?.replace('\'', "").as_str())
        .succeeds()?;
    eventually("the namespace to go", || {
        has(&host.skiff("why -n old").stderr, &["not found"])
    })
}

fn get(host: &Host, url: &str) -> Result<String> {
    host.run("curl", ["-sS", "--noproxy", "*", url])?.succeeds()
}

fn command(host: &Host, ns: &Namespace) -> Result<()> {
    let why = |object: &str, code, texts: &[&str]| {
        eventually(object, || {
            let output = host.skiff(format!("why -n {} {object}", ns.name()).trim());
            ensure!(output.code == code, "{output}");
            has(&output.stdout, texts).map(|()| output.stdout)
        })
    };
    why("deploy/shy", 3, &[LOOPBACK])?;
    why("httproute/route", 0, &["No problems found with HTTPRoute route"])?;
    eventually("the Ingress", || gateway::reaches_web(host, "127.0.0.1:8080"))?;
    get(host, "127.0.0.1:8080/shy")?;
    why("ing/shop", 3, &["for */shy to Service shy failed", LOOPBACK])?;
    why("svc/web", 0, &["No problems"])?;
    why("svc/nap", 0, &["is asleep"])?;
    why("Service/odd", 3, &["WrongPort", "Set targetPort to 9090"])?;
    why("po/waiting", 3, &["Init:0/1", "Create Service db"])?;
    why("po/rooted", 3, &["Set securityContext.runAsUser"])?;
    why("po/lacking", 3, &[NO_SECRET])?;
    why("deployments.v1.apps/crash", 3, &["exited with code 7"])?;
    let all = why("", 3, &[LOOPBACK, LAST_LINE, "Service absent does not exist"])?;
    // A remedy may offer the sleeping Service as a backend.
    let blames_nap = all
        .lines()
        .any(|line| line.contains(" nap") && !line.starts_with("  Try: "));
    ensure!(
        !all.contains(|c: char| c.is_control() && c != '\n') && !blames_nap,
        "{all:?}"
    );
    ns.apply(&[json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": "lost"},
        "spec": {"parentRefs": [{"name": "edge"}], "hostnames": ["lost.test"], "rules": [{"backendRefs": [{"name": "absent", "port": 80}]}]}})])?;
    why(
        "gateway/edge",
        3,
        &["HTTPRoute lost", "BackendNotFound", "Create the Service"],
    )?;
    for (words, code, text) in [
        ("why", 0, "No problems found in namespace default"),
        ("why -A", 3, LOOPBACK),
        ("why -A svc/shy", 3, LOOPBACK),
        ("why svc/shy", 1, "not found"),
        ("why -n misspelt", 1, "not found"),
        ("why boat/shy", 1, "no kind \"boat\""),
        ("why shy", 2, "expected KIND/NAME"),
    ] {
        let output = host.skiff(words);
        ensure!(output.code == code, "{output}");
        has(&(output.stdout + &output.stderr), &[text])?;
    }
    Ok(())
}

fn a_warning_lasts_as_long_as_its_fault(host: &Host, ns: &Namespace) -> Result<()> {
    let why = || host.skiff(format!("why -n {} svc/low", ns.name()));
    ns.kubectl("expose deployment web --name low --type LoadBalancer --port 81 --target-port 8080")
        .succeeds()?;
    eventually("the warning", || {
        has(&why().stdout, &["Service low", "1024", "Try: "])
    })?;
    ns.kubectl(
        r#"patch service low --type json -p [{"op":"replace","path":"/spec/ports/0/port","value":8081}]"#,
    )
    .succeeds()?;
    eventually("the warning to end", || why().succeeds()).map(drop)
}

fn tenant(host: &Host, ns: &Namespace) -> Result<()> {
    ns.kubectl("create rolebinding viewer --clusterrole=view --user=viewer")
        .succeeds()?;
    let mut config: Value = host
        .kubectl("config view --raw --minify -o json")
        .succeeds()?
        .parse()?;
    config["users"][0]["user"]["as"] = "viewer".into();
    config["contexts"][0]["context"]["namespace"] = ns.name().into();
    let file = host.home().join("viewer.json");
    fs::write(&file, config.to_string())?;
    let output = host.skiff(format!("why deploy/shy --kubeconfig {}", file.display()));
    ensure!(output.code == 4, "{output}");
    has(
        &output.stdout,
        &["Not checked: listening ports from nodes/proxy (forbidden)"],
    )
}

fn views(host: &Host, browser: &Browser, show: impl Fn(&str, &[&str]) -> Result<()>) -> Result<()> {
    for path in ["/", "/r/-/v1/services/NS/shy"] {
        get(host, "127.0.0.1:8080/shy")?;
        show(path, &["RouteErrors", LOOPBACK])?;
    }
    for (path, texts) in [
        ("/r/-/v1/pods/NS/lacking", &[NO_SECRET][..]),
        ("/r/apps/v1/deployments/NS/crash", &[LAST_LINE]),
        (
            "/map",
            &["Asleep", "1/1 ready", "Open", "LoopbackOnly", "UnknownClass"],
        ),
        ("/workloads", &["Asleep", "No run yet, next in"]),
        ("/events", &["Namespace", NO_SECRET]),
        ("/r", &["HTTPRoute"]),
        ("/r/-/v1/nodes", &["Ready", "iB"]),
        ("/r/-/v1/pods", &["Running", "Init:0/1"]),
        (
            "/r/-/v1/services",
            &["Asleep", "1 ready", "LoopbackOnly", "WrongPort"],
        ),
        ("/search?q=:v1", &["yearly", "lacking"]),
        ("/search?q=app%3Dodd", &["ReplicaSet"]),
        ("/search?q=lost", &["HTTPRoute"]),
    ] {
        show(path, texts)?;
    }
    show("/r/-/v1/pods/NS/lacking", &[NO_SECRET])?;
    browser.wait_text("#problems code", "kubectl create secret generic absent")?;
    show("/r/apps/v1/deployments/NS/crash", &["`up`"])?;
    show(
        "/r/networking.k8s.io/v1/ingresses/NS/fallback",
        &["http://a.localhost:"],
    )?;
    for path in [
        "/r/-/v1/services/NS/port",
        "/r/-/v1/services/NS/balancer",
        "/r/networking.k8s.io/v1/ingresses?q=shop",
        "/r/networking.k8s.io/v1/ingresses?q=fallback",
        "/r/gateway.networking.k8s.io/v1/httproutes/NS/route",
    ] {
        show(path, &["http://"])?;
        let url = browser
            .evaluate("document.querySelector(':last-child > .open[rel=\"noopener noreferrer\"]').href")?;
        gateway::reaches_web(host, url.as_str().context("a link")?)?;
    }
    browser.click(".open")?;
    browser.close_new_tab()
}

fn releases(
    host: &Host,
    ns: &Namespace,
    browser: &Browser,
    show: impl Fn(&str, &[&str]) -> Result<()>,
) -> Result<()> {
    let chart = tempfile::tempdir()?;
    fs::create_dir(chart.path().join("templates"))?;
    for (file, text) in [
        ("Chart.yaml", "apiVersion: v2\nname: vault\nversion: 1.2.3"),
        ("templates/NOTES.txt", "Log in with {{ .Values.password }}"),
        (
            "templates/login.yaml",
            "apiVersion: v1\nkind: Secret\nmetadata: {name: login}\nstringData:\n  image: {{ .Values.password }}",
        ),
    ] {
        fs::write(chart.path().join(file), text)?;
    }
    for verb in ["install", "upgrade"] {
        let mut helm = Command::new(need("helm")?);
        helm.args([
            verb,
            "db",
            ".",
            "-n",
            ns.name(),
            "--set",
            &format!("password={PASSWORD}"),
        ]);
        run(helm
            .current_dir(&chart)
            .env("KUBECONFIG", host.kubeconfig())
            .env("HOME", chart.path()))?
        .succeeds()?;
    }
    show("/search?ns=NS&q=login", &["Secret"])?;
    show(&format!("/search?ns=NS&q={PASSWORD}"), &["No objects"])?;
    show("/helm", &["vault-1.2.3", "deployed"])?;
    show(
        "/helm/NS/db",
        &[
            "vault-1.2.3",
            "superseded",
            "login",
            "Install complete",
            "Upgrade complete",
        ],
    )?;
    let html = browser.evaluate("document.body.innerHTML")?.to_string();
    ensure!(!html.contains(PASSWORD), "{html}");
    for (part, text) in [("Values", "password:"), ("Notes", "Log in with")] {
        browser.click(&format!("[data-secret$={part}]"))?;
        browser.wait_text(".secret", &format!("{text} {PASSWORD}"))?;
    }
    Ok(())
}

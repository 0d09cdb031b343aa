//! `skiff dashboard` in Chromium.

mod comparison;
mod editor;
mod operations;
mod terminal;

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::{apps::v1::Deployment, core::v1::Secret};
use serde_json::json;
use skiff_tests::{
    Background, Browser, Cluster, Lan, Namespace, User, eventually, need, run, shell_pod, web_deployment,
};

use crate::{has, ingress::gateway, same};

skiff_tests::cases! {
    ordinary: the_dashboard_is_guarded_live_and_keeps_markup_as_text, the_map_shows_gateways_and_the_traffic_of_routes,
        the_dashboard_runs_shells_edits_and_drains_within_rbac, the_dashboard_says_and_does_what_kubectl_does;
}

const MARKUP: &str = "<img id=injected src=x>";
const PASSWORD: &str = "hunter2";
const PASSWORD_BASE64: &str = "aHVudGVyMg";

pub(super) struct Dashboard {
    process: Background,
    origin: String,
    token: String,
}

impl Dashboard {
    pub(super) fn start(command: &mut Command) -> Result<Self> {
        let mut process = Background::start(command)?;
        let url = process.line(|line| line.starts_with("http://127.0.0.1:"))?;
        let (origin, token) = url.split_once("/#token=").context("a token in the URL")?;
        Ok(Self {
            process,
            origin: origin.into(),
            token: token.into(),
        })
    }

    pub(super) fn open(&self, browser: &Browser, path: &str) -> Result<()> {
        browser.open(&format!("{}{path}#token={}", self.origin, self.token))
    }

    /// Starts a dashboard whose user may only view this namespace.
    fn for_viewer(namespace: &Namespace) -> Result<Self> {
        let cluster = namespace.cluster();
        let name = namespace.name();
        namespace.kubectl("create serviceaccount viewer").succeeds()?;
        namespace
            .kubectl([
                "create",
                "rolebinding",
                "viewer",
                "--clusterrole=view",
                &format!("--serviceaccount={name}:viewer"),
            ])
            .succeeds()?;
        let token = namespace.kubectl("create token viewer").succeeds()?;
        let mut config: serde_json::Value =
            serde_json::from_str(&cluster.kubectl("config view --raw --minify -o json").succeeds()?)?;
        config["users"][0]["user"] = json!({"token": token.trim()});
        config["contexts"][0]["context"]["namespace"] = name.into();
        let file = cluster.home().join("viewer.json");
        fs::write(&file, config.to_string())?;
        cluster.user().own(&file)?;

        Self::start(&mut Self::viewers_command(namespace)?)
    }

    /// Returns the command for another dashboard of the user of [`Self::for_viewer`].
    fn viewers_command(namespace: &Namespace) -> Result<Command> {
        let cluster = namespace.cluster();
        let mut command = cluster.skiff_command("dashboard --no-browser")?;
        command.env("KUBECONFIG", cluster.home().join("viewer.json"));
        Ok(command)
    }

    /// Returns the head and body of a response.
    fn curl(&self, path: &str, options: &[&str]) -> Result<String> {
        let mut curl = Command::new(need("curl")?);
        run(curl
            .args(["-sSi", "--noproxy", "*"])
            .args(options)
            .arg(format!("{}{path}", self.origin)))?
        .succeeds()
    }
}

fn the_dashboard_is_guarded_live_and_keeps_markup_as_text(user: User) -> Result<()> {
    let browser = Browser::start()?;
    let cluster = Cluster::shared(user)?;
    let namespace = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let mut noisy = shell_pod(
        "noisy",
        &image,
        &format!("echo '{MARKUP}'; until [ -e /tmp/go ]; do sleep 0.1; done; echo later; exit 3"),
    );
    noisy["metadata"]["annotations"] = json!({"note": MARKUP});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}, "stringData": {"password": PASSWORD}});
    namespace.apply(&[noisy, secret, web_deployment("web", &image, 1)])?;

    // The stand-in for the browser records its command line.
    let launcher = cluster.home().join("browser");
    fs::write(&launcher, "#!/bin/sh\necho \"$@\" >\"$0.args\"\n")?;
    fs::set_permissions(&launcher, fs::Permissions::from_mode(0o755))?;
    let dashboard = Dashboard::start(cluster.skiff_command("dashboard")?.env("BROWSER", &launcher))?;
    let launch_url = eventually("the browser starts", || {
        let args = fs::read_to_string(launcher.with_extension("args"))?;
        Ok(args.strip_suffix('\n').context("a whole line")?.to_owned())
    })?;
    guards(&dashboard, &browser, &launch_url)?;
    markup_and_live_updates(&dashboard, &browser, &namespace)?;
    secrets(&dashboard, &browser, &namespace)?;
    claims(&dashboard, &browser, &namespace)?;
    actions(&dashboard, &browser, &namespace)?;
    drop(dashboard.process);
    browser.wait_text("#offline", "Disconnected")?;
    one_namespace_only(&browser, &namespace)
}

/// Each step uses the objects of the earlier ones. The drain needs a cluster of its own.
fn the_dashboard_runs_shells_edits_and_drains_within_rbac(user: User) -> Result<()> {
    let browser = Browser::start()?;
    let cluster = Cluster::start(user)?;
    let namespace = cluster.namespace()?;
    let dashboard = Dashboard::start(&mut cluster.skiff_command("dashboard --no-browser")?)?;
    terminal::guards(&dashboard)?;
    for step in [
        terminal::shells,
        terminal::logs,
        editor::create,
        editor::conflicts,
        editor::secrets,
        operations::cron_jobs,
    ] {
        step(&dashboard, &browser, &namespace)?;
    }
    operations::permissions(&browser, &namespace)?;
    operations::drain(&dashboard, &browser, &namespace)
}

fn the_dashboard_says_and_does_what_kubectl_does(user: User) -> Result<()> {
    comparison::run(user)
}

/// Checks that the current page offers exactly these actions.
fn offers(browser: &Browser, verbs: &[&str]) -> Result<()> {
    let script = "[...document.querySelectorAll('#app:not([aria-busy]) [data-verb]')].map(button => button.dataset.verb)";
    eventually("the actions", || same(browser.evaluate(script)?, json!(verbs)))
}

/// Chooses an option of a `select` by its text.
fn choose(browser: &Browser, selector: &str, text: &str) -> Result<()> {
    let script = "(selector, text) => {
        const select = document.querySelector(selector);
        [...select.options].find(option => option.text === text).selected = true;
        select.dispatchEvent(new Event('change', {bubbles: true}));
    }";
    browser
        .evaluate(&format!("({script})(...{})", json!([selector, text])))
        .map(drop)
}

fn the_map_shows_gateways_and_the_traffic_of_routes(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let browser = host.inside(Browser::start)?;
    host.up(host.node_options()).succeeds()?;
    let ns = host.namespace()?;
    gateway::prepare(&ns, &host, &host)?;
    ns.apply(&[gateway::gateway(&[("HTTP", 8080)])])?;
    eventually("the route", || {
        gateway::reaches_web(&host, &format!("{}:8080", host.address()))
    })?;
    let dashboard = Dashboard::start(&mut host.skiff_command("dashboard --no-browser")?)?;
    host.inside(|| {
        dashboard.open(&browser, "/map?q=edge")?;
        browser.wait_text(".box.gateway", &host.address().to_string())?;
        browser.wait_text(".box.route", "HTTPRoute route · via edge")?;
        browser.wait_text(".box.route", "p99")
    })
}

/// Checks the page of claims. No controller corrects the status of a claim without a class, so the test can
/// write any status.
fn claims(dashboard: &Dashboard, browser: &Browser, namespace: &Namespace<'_>) -> Result<()> {
    let time = jiff::Timestamp::now() - jiff::SignedDuration::from_mins(72 * 60 - 30);
    let status = json!({"owner": "a",
        "placement": {"handover": {"id": "1", "to": MARKUP, "phase": "Copy"}, "standbys": [{"id": "2", "node": "b"}], "backupDeadline": time},
        "reports": {
            "a": {"progress": {"id": "1", "bytes": 1, "totalBytes": 4}, "backup": {"order": "3", "snapshot": "f", "time": time, "addedBytes": 0}},
            "b": {"sealed": {"2": {"epoch": 0, "time": time}}}}});
    namespace.apply(&[json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "annotations": {"skiff.dev/volume-status": status.to_string()}},
        "spec": {"storageClassName": "", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}})])?;
    dashboard.open(browser, &format!("/?ns={}", namespace.name()))?;
    browser.wait_text("main", "the backup is late")?;
    browser.click("nav a[href*=persistentvolumeclaims]")?;
    ["standby, 3d0h old", MARKUP, "25%", "3d0h ago", "BackupLate"]
        .iter()
        .try_for_each(|text| browser.wait_text("td", text))
}

fn guards(dashboard: &Dashboard, browser: &Browser, launch_url: &str) -> Result<()> {
    let bearer = format!("Authorization: Bearer {}", dashboard.token);
    for path in ["/api/page?url=/", "/api/log?url=/", "/api/download?url=/"] {
        has(&dashboard.curl(path, &[])?, &["401 Unauthorized"])?;
    }
    for path in ["/api/action", "/api/secret", "/api/edit"] {
        has(
            &dashboard.curl(path, &["--json", "{}", "-H", "Authorization: Bearer wrong"])?,
            &["401 Unauthorized"],
        )?;
        for header in ["Host: rebound.example", "Origin: http://127.0.0.1:1"] {
            has(
                &dashboard.curl(path, &["--json", "{}", "-H", &bearer, "-H", header])?,
                &["403 Forbidden"],
            )?;
        }
    }
    has(
        &dashboard.curl("/", &[])?,
        &["content-security-policy: default-src 'none'"],
    )?;
    browser.open(&dashboard.origin)?;
    browser.wait_text("#locked", "needs its token")?;

    ensure!(
        !launch_url.contains(&dashboard.token),
        "the token is on a command line"
    );
    if rustix::process::geteuid().is_root() {
        // The dashboard runs as another user: the ticket is refused here, and still works there.
        let ticket = launch_url.split_once("#ticket=").context("a ticket")?.1;
        has(
            &dashboard.curl("/session", &["-d", ticket])?,
            &["401 Unauthorized"],
        )?;
        let mut curl = User::Ordinary.command(need("curl")?)?;
        curl.args([
            "-sS",
            "--noproxy",
            "*",
            "-d",
            ticket,
            &format!("{}/session", dashboard.origin),
        ]);
        has(&run(&mut curl)?.succeeds()?, &[&dashboard.token])?;
        dashboard.open(browser, "/")?;
    } else {
        browser.open(launch_url)?;
    }
    browser.wait_text("main", "Leader")?;
    // The link of an earlier run does not replace the token that works.
    browser.open(&format!("{}/events#token=old", dashboard.origin))?;
    browser.wait_text("h1", "Events")?;

    ensure!(
        browser.evaluate("location.hash + document.cookie")? == "",
        "the token is in the address or a cookie"
    );
    Ok(())
}

fn markup_and_live_updates(dashboard: &Dashboard, browser: &Browser, namespace: &Namespace) -> Result<()> {
    let name = namespace.name();
    let shows_markup_as_text = |selector| -> Result<()> {
        browser.wait_text(selector, MARKUP)?;
        ensure!(
            browser.evaluate("document.querySelectorAll('#injected').length")? == 0,
            "{selector} has injected markup"
        );
        Ok(())
    };
    let pod = namespace.wait_ready("noisy")?;
    let about = json!({"kind": "Pod", "name": "noisy", "namespace": name, "uid": pod.metadata.uid});
    namespace.apply(&[json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "involvedObject": about, "message": MARKUP})])?;
    dashboard.open(browser, &format!("/r/-/v1/pods/{name}/noisy?ns={name}"))?;
    shows_markup_as_text(".facts")?;
    for (tab, view) in [("events", "table"), ("yaml", ".yaml"), ("logs", ".log")] {
        browser.click(&format!(".tabs a[href$={tab}]"))?;
        shows_markup_as_text(view)?;
    }
    browser.type_into("#search", "absent")?;
    browser.wait_text("#log-scope", "the last 1000 lines")?;
    for tab in ["yaml", "logs"] {
        browser.click(&format!(".tabs a[href$={tab}]"))?;
    }
    browser.wait_text(".log", MARKUP)?;
    // The container ends at once, and may take the exec with it.
    let _ = namespace.kubectl("exec noisy -- touch /tmp/go");
    browser.wait_text(".log", "later")?;
    browser.wait_text("h1", "Error")?;
    browser.type_into("body", "go")?;
    browser.wait_text("#problems", "Container main exited with code 3")?;
    // The built-in DNS has no endpoints, and that is no problem.
    dashboard.open(browser, "/")?;
    browser.wait_text("#problems", "What is wrong")?;
    browser.type_into("#search", "kube-dns")?;
    browser.wait_text("#problems", "No matching problems")
}

fn secrets(dashboard: &Dashboard, browser: &Browser, namespace: &Namespace) -> Result<()> {
    let path = format!("/r/-/v1/secrets/{}/db", namespace.name());
    for (page, text) in [(format!("{path}?tab=yaml"), "(hidden)"), (path, "Reveal")] {
        dashboard.open(browser, &page)?;
        browser.wait_text("main", text)?;
        let html = browser.evaluate("document.body.innerHTML")?.to_string();
        ensure!(
            !html.contains(PASSWORD) && !html.contains(PASSWORD_BASE64),
            "{page} has the value: {html}"
        );
    }
    browser.click("[data-secret]")?;
    browser.wait_text(".secret", PASSWORD)?;

    // A confirmation holds for the object that was shown, not for a later one of its name.
    browser.click("[data-verb=delete]")?;
    namespace.kubectl("delete secret db").succeeds()?;
    namespace.kubectl("create secret generic db").succeeds()?;
    browser.click("#proceed")?;
    browser.wait_text("#refusal", "replaced by another object")?;
    browser.click("#cancel")?;
    browser.wait_text("main", "No data")?;
    browser.click("[data-verb=delete]")?;
    browser.click("#proceed")?;
    namespace.wait_gone::<Secret>("db")?;
    browser.wait_text("main", "Not found")?;

    namespace.apply(&[json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "logo"}, "binaryData": {"icon": "AAEC"}})])?;
    dashboard.open(browser, &format!("/r/-/v1/configmaps/{}/logo", namespace.name()))?;
    browser.wait_text(".facts", "icon\nBinary, 3 bytes")
}

fn actions(dashboard: &Dashboard, browser: &Browser, namespace: &Namespace) -> Result<()> {
    const SELECT_ALL: &str = "\u{e009}a\u{e000}";
    let spec = || {
        namespace
            .get::<Deployment>("web")
            .map(|deployment| deployment.spec)
    };
    let original = spec()?;
    dashboard.open(
        browser,
        &format!("/r/apps/v1/deployments/{}/web", namespace.name()),
    )?;
    browser.click("[data-verb=restart]")?;
    browser.wait_text("#question", "Restart Deployment web")?;
    browser.click("#cancel")?;
    browser.click("[data-verb=scale]")?;
    browser.type_into("#replicas", &format!("{SELECT_ALL}2"))?;
    ensure!(spec()? == original, "changed without confirmation");
    browser.click("#proceed")?;
    browser.wait_text(".facts", "2/2")?;
    for (verb, done, is_original) in [
        ("restart", "Restarting web", false),
        ("rollback", "Rolling web back", true),
    ] {
        browser.click(&format!("[data-verb={verb}]"))?;
        browser.click("#proceed")?;
        browser.wait_text("#toast", done)?;
        ensure!(
            (spec()?.template == original.template) == is_original,
            "the template after {verb}"
        );
    }
    Ok(())
}

fn one_namespace_only(browser: &Browser, namespace: &Namespace) -> Result<()> {
    let dashboard = Dashboard::for_viewer(namespace)?;
    dashboard.open(browser, "/")?;
    browser.wait_text("#problems", "noisy")?;
    browser.wait_text("#problems", "nodes (forbidden)")?;
    browser.click("#problems a[href*=noisy]")?;
    browser.wait_text(".tabs", "Logs")?;
    offers(browser, &[])?;
    dashboard.open(browser, "/r/-/v1/secrets")?;
    browser.wait_text("main", "Forbidden")
}

//! Compares the dashboard with kubectl on the same cluster.
//!
//! No pod needs to run, so the test also works on Kubernetes' own control plane, whose kubeconfig
//! `tests/compare/differential dashboard` puts into `SKIFF_REFERENCE_KUBECONFIG`. The dashboard gets the
//! cluster through `--context`, and the browser reaches it through a forwarded port.

mod actions;
mod secrets;
mod tables;

use std::{
    fs, io,
    net::{Shutdown, TcpListener, TcpStream},
    path::PathBuf,
    thread,
};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use skiff_tests::{Browser, Cluster, User, Words, eventually};

use super::Dashboard;

const CONTEXT: &str = "compared";

struct Comparison {
    browser: Browser,
    dashboard: Dashboard,
    kubeconfig: PathBuf,
    cluster: Cluster,
}

pub fn run(user: User) -> Result<()> {
    let browser = Browser::start()?;
    let (cluster, source) = if let Some(reference) = std::env::var_os("SKIFF_REFERENCE_KUBECONFIG") {
        (Cluster::new(user)?, PathBuf::from(reference))
    } else {
        let cluster = Cluster::start(user)?;
        let source = cluster.kubeconfig();
        (cluster, source)
    };
    let view = format!(
        "config view --flatten --minify -o json --kubeconfig {}",
        source.display()
    );
    let mut config: Value = serde_json::from_str(&cluster.kubectl(view).succeeds()?)?;
    let context = config["contexts"][0]["context"].take();
    config["contexts"] =
        json!([{"name": CONTEXT, "context": context}, {"name": "unused", "context": {"cluster": "missing"}}]);
    config["current-context"] = "unused".into();
    let kubeconfig = cluster.home().join("compared.json");
    fs::write(&kubeconfig, config.to_string())?;
    user.own(&kubeconfig)?;
    let words = format!(
        "dashboard --no-browser --context {CONTEXT} --kubeconfig {}",
        kubeconfig.display()
    );
    let mut dashboard = Dashboard::start(&mut cluster.skiff_command(words)?)?;
    dashboard.origin = forward(&dashboard.origin)?;
    let comparison = Comparison {
        browser,
        dashboard,
        kubeconfig,
        cluster,
    };
    comparison.open("/")?;
    comparison.browser.wait_text("#cluster", CONTEXT)?;
    tables::run(&comparison).context("tables")?;
    actions::run(&comparison).context("actions")?;
    secrets::run(&comparison).context("secrets")
}

/// Forwards another port to a dashboard as `ssh -L` does, and returns the new origin.
fn forward(origin: &str) -> Result<String> {
    let target = origin.trim_start_matches("http://").to_owned();
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || -> io::Result<()> {
        loop {
            let client = listener.accept()?.0;
            let server = TcpStream::connect(&target)?;
            for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
                to.set_nodelay(true)?;
                thread::spawn(move || {
                    let _ = io::copy(&mut from, &mut to);
                    to.shutdown(Shutdown::Both)
                });
            }
        }
    });
    Ok(format!("http://{address}"))
}

impl Comparison {
    fn open(&self, path: &str) -> Result<()> {
        self.dashboard.open(&self.browser, path)
    }

    fn kubectl_with_input(&self, words: impl Words, input: &str) -> Result<String> {
        let mut words = words.words();
        words.insert(0, format!("--context={CONTEXT}"));
        words.insert(0, format!("--kubeconfig={}", self.kubeconfig.display()));
        self.cluster.kubectl_with_input(words, input).succeeds()
    }

    fn kubectl(&self, words: impl Words) -> Result<String> {
        self.kubectl_with_input(words, "")
    }

    fn get(&self, words: &str) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.kubectl(format!("get -o json {words}"))?,
        )?)
    }

    fn apply(&self, objects: &[Value]) -> Result<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        self.kubectl_with_input("apply --server-side -f -", &list.to_string())
            .map(drop)
    }

    /// Creates a namespace, and waits until it admits pods.
    fn namespace(&self, name: &str) -> Result<()> {
        self.kubectl(format!("create namespace {name}"))?;
        eventually("the default ServiceAccount", || {
            self.get(&format!("-n {name} serviceaccount default"))
        })
        .map(drop)
    }
}

/// Returns an object with its metadata. `kind` is its API version and kind, such as `apps/v1/Deployment`.
fn object(kind: &str, namespace: &str, name: &str, mut fields: Value) -> Value {
    let (version, kind) = kind.rsplit_once('/').expect("a version and a kind");
    fields["apiVersion"] = version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    if !namespace.is_empty() {
        fields["metadata"]["namespace"] = namespace.into();
    }
    fields
}

/// Returns the spec of a pod that no scheduler takes.
fn pod_spec() -> Value {
    json!({"schedulerName": "none", "terminationGracePeriodSeconds": 0, "automountServiceAccountToken": false,
        "containers": [{"name": "main", "image": "none.test/app:1"}]})
}

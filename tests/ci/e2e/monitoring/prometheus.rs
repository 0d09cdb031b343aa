//! Prometheus scrapes two rootless nodes with the manifest in `examples/monitoring`, and their server with
//! the job in the guide.
//!
//! `SKIFF_PROMETHEUS_BIN` is its static binary.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context as _, Result};
use serde_json::Value;
use skiff_tests::{Host, ImageArchive, Lan, User, eventually};

use crate::{has, same};

skiff_tests::cases! {
    ordinary: prometheus_scrapes_both_nodes_directly_and_through_the_api;
}

const MANIFEST: &str = include_str!("../../../../examples/monitoring/prometheus.yaml");
const RULES: &str = include_str!("../../../../examples/monitoring/rules.yaml");
const GUIDE: &str = include_str!("../../../../docs/guides/monitoring.md");
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/monitoring/prometheus-image.sh");

fn prometheus_scrapes_both_nodes_directly_and_through_the_api(user: User) -> Result<()> {
    let Ok(binary) = std::env::var("SKIFF_PROMETHEUS_BIN") else {
        skiff_test_skip::unavailable("needs Prometheus: set SKIFF_PROMETHEUS_BIN to its static binary");
        return Ok(());
    };
    let image = MANIFEST
        .lines()
        .find_map(|line| line.trim().strip_prefix("image: "));
    let archive = ImageArchive::build(Path::new(SCRIPT), &[&binary])?;
    let lan = Lan::new()?;
    let first = lan.host(user)?;
    let second = lan.host(user)?;
    first.up(first.node_options()).succeeds()?;
    second.join(&first, "--kubelet-port=10999")?;
    first.wait_nodes_ready(&[&first, &second])?;
    archive.import(&first, image.context("the manifest has no image")?)?;
    first.kubectl(["cordon", second.name()]).succeeds()?;
    // These are the rights that the guide names.
    for words in [
        "create clusterrole servers --verb get --non-resource-url /metrics",
        "create clusterrolebinding servers --clusterrole servers --serviceaccount monitoring:prometheus",
        "-n default create role servers --verb list,watch --resource endpointslices,services,pods",
        "-n default create rolebinding servers --role servers --serviceaccount monitoring:prometheus",
    ] {
        first.kubectl(words).succeeds()?;
    }
    let manifest = with_alerts()?.replace("scrape_interval: 15s", "scrape_interval: 3s");
    first.kubectl_with_input("apply -f -", manifest).succeeds()?;

    let series = |jobs: &[&str], nodes: &[&Host]| -> BTreeSet<String> {
        let of = |job| nodes.iter().map(move |node| format!("{job} {}", node.name()));
        jobs.iter().flat_map(of).collect()
    };
    let cadvisor = ["cadvisor", "cadvisor-through-api"];
    let busy =
        r#"rate(container_cpu_usage_seconds_total{namespace="monitoring",container="prometheus"}[1m])>0"#;
    let outcome = eventually("samples of both nodes", || {
        same(
            query(&first, "skiff_pods")?,
            series(&["nodes"], &[&first, &second]),
        )?;
        same(
            query(&first, "machine_cpu_cores>0")?,
            series(&cadvisor, &[&first, &second]),
        )?;
        let server = first.url().replace("https://", "servers ");
        same(query(&first, "skiff_health_finding==0")?, [server].into())?;
        has(&ask(&first, "rules")?, &["SkiffQuorumLost"])?;
        same(query(&first, busy)?, series(&cadvisor, &[&first]))
    });
    outcome.with_context(|| {
        let logs = first.kubectl("-n monitoring logs deployment/prometheus --tail=20");
        format!("{:?}\n{logs}\n{}", ask(&first, "targets"), first.last_words())
    })
}

/// Returns the manifest with the rules, and with the guide's job for the servers.
fn with_alerts() -> Result<String> {
    let indented = |text: &str| String::from_iter(text.lines().map(|line| format!("    {line}\n")));
    let job = GUIDE
        .split("```yaml\n")
        .find(|block| block.starts_with("rule_files"));
    let (job, _) = job
        .and_then(|block| block.split_once("```"))
        .context("the guide has no job")?;
    let files = format!("  rules.yaml: |\n{}  prometheus.yml: |\n", indented(RULES));
    Ok(MANIFEST
        .replace("    scrape_configs:\n", &indented(job))
        .replace("  prometheus.yml: |\n", &files))
}

/// Returns the job and instance of each series that matches.
fn query(host: &Host, expression: &str) -> Result<BTreeSet<String>> {
    let escaped: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let answer: Value = serde_json::from_str(&ask(host, &format!("query?query={escaped}"))?)?;
    let name = |series: &Value| {
        let labels = ["job", "instance"].map(|label| series["metric"][label].as_str().unwrap_or_default());
        labels.join(" ")
    };
    Ok(answer["data"]["result"]
        .as_array()
        .context("no result")?
        .iter()
        .map(name)
        .collect())
}

fn ask(host: &Host, path: &str) -> Result<String> {
    let url = format!("/api/v1/namespaces/monitoring/services/prometheus:http/proxy/api/v1/{path}");
    host.kubectl(["get", "--raw", &url]).succeeds()
}

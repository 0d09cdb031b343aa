//! The actions on CronJobs and nodes, and every action's refusal by RBAC.

use anyhow::{Result, ensure};
use serde_json::json;
use skiff_tests::{Browser, Namespace, shell_pod, web_deployment};

use super::{Dashboard, editor::review};
use crate::has;

fn confirm(browser: &Browser, verb: &str) -> Result<()> {
    browser.click(&format!("[data-verb={verb}]"))?;
    browser.click("#proceed")
}

fn node_page(ns: &Namespace) -> Result<String> {
    let name = ns
        .kubectl("get nodes -o jsonpath={.items[0].metadata.name}")
        .succeeds()?;
    Ok(format!("/r/-/v1/nodes/-/{name}"))
}

pub fn cron_jobs(dashboard: &Dashboard, browser: &Browser, ns: &Namespace) -> Result<()> {
    let image = ns.cluster().image("v1")?;
    ns.kubectl(format!("create cronjob report --schedule=@yearly --image={image} -- echo reported").as_str())
        .succeeds()?;
    dashboard.open(
        browser,
        &format!("/r/batch/v1/cronjobs/{}/report?tab=logs", ns.name()),
    )?;
    confirm(browser, "suspend")?;
    confirm(browser, "run")?;
    browser.wait_text(".log", "reported")?;
    confirm(browser, "resume")?;
    browser.wait_text("main .actions", "Suspend")
}

pub fn refusals(browser: &Browser, ns: &Namespace) -> Result<()> {
    let dashboard = Dashboard::of_viewer(ns)?;
    let name = ns.name();
    ns.kubectl("create clusterrole lister --verb=get,list,watch --resource=nodes,pods")
        .succeeds()?;
    ns.kubectl(
        format!("create clusterrolebinding lister --clusterrole=lister --serviceaccount={name}:viewer")
            .as_str(),
    )
    .succeeds()?;
    dashboard.open(browser, &format!("/r/apps/v1/deployments/{name}/web?tab=logs"))?;
    browser.wait_text(".log", "hello")?;
    browser.click("[data-verb=terminal]")?;
    browser.wait_text("#terminal-state", "pods/exec")?;
    browser.click("#terminal-close")?;
    browser.click("[data-verb=edit]")?;
    review(browser, "replicas: 1", "replicas: 3", "cannot patch")?;
    let cron_job = format!("/r/batch/v1/cronjobs/{name}/report");
    let node = node_page(ns)?;
    for (page, verb) in [(&cron_job, "run"), (&cron_job, "suspend"), (&node, "cordon")] {
        dashboard.open(browser, page)?;
        confirm(browser, verb)?;
        browser.wait_text("#refusal", "forbidden")?;
        browser.click("#cancel")?;
    }
    for control in ["[data-verb=drain]", "#drain input", "#drain-start"] {
        browser.click(control)?;
    }
    browser.wait_text("#drain-error", "cannot patch")?;
    browser.click("#drain-close")?;
    browser.click("#create")?;
    review(
        browser,
        "",
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}",
        "cannot create",
    )
}

pub fn drain(dashboard: &Dashboard, browser: &Browser, ns: &Namespace) -> Result<()> {
    let image = ns.cluster().image("v1")?;
    let spec = &web_deployment("daemon", &image, 1)["spec"];
    let mut scratch = shell_pod("scratch", &image, "sleep 600");
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    scratch["spec"]["volumes"] = json!([
        {"name": "a", "emptyDir": {}},
        {"name": "b", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "c", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}},
    ]);
    ns.apply(&[
        json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "daemon"},
            "spec": {"selector": spec["selector"], "template": spec["template"]}}),
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": claim}),
    ])?;
    ns.kubectl("create pdb web --selector=app=web --min-available=1")
        .succeeds()?;
    dashboard.open(browser, &node_page(ns)?)?;
    confirm(browser, "cordon")?;
    confirm(browser, "uncordon")?;
    ns.kubectl("rollout status daemonset daemon").succeeds()?;
    let daemons = ns.pods("app=daemon")?;

    // Consent covers only the pods that were shown.
    browser.click("[data-verb=drain]")?;
    browser.click("#drain input")?;
    ns.apply(&[scratch])?;
    ns.wait_ready("scratch")?;
    browser.click("#drain-start")?;
    browser.wait_text("#drain-error", "scratch needs your consent")?;
    browser.click("#drain-close")?;

    browser.click("[data-verb=drain]")?;
    browser.wait_text("#drain", "claim data is local")?;
    for control in [
        "[value^=EmptyDir]",
        "[value^=Ephemeral]",
        "[value^=Unmanaged]",
        "#drain-start",
    ] {
        browser.click(control)?;
    }
    browser.wait_text("#drain li", "disruption budget")?;
    ns.kubectl("delete pdb web").succeeds()?;
    browser.wait_text("#drain", "The node is drained")?;
    let left = ns
        .kubectl("get pods --field-selector=spec.nodeName!= -o jsonpath={.items[*].metadata.name}")
        .succeeds()?;
    ensure!(daemons == [left.trim()], "left on the node: {left}");
    has(&ns.kubectl("get nodes").succeeds()?, &["SchedulingDisabled"])
}

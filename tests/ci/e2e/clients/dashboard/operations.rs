//! The actions on CronJobs and nodes, and the actions that a role allows.

use anyhow::{Result, ensure};
use serde_json::json;
use skiff_tests::{Browser, Namespace, eventually, shell_pod, web_deployment};

use super::{Dashboard, offers};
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

pub fn permissions(browser: &Browser, ns: &Namespace) -> Result<()> {
    let dashboard = Dashboard::for_viewer(ns)?;
    let name = ns.name();
    ns.kubectl("create clusterrole lister --verb=get,list,watch --resource=nodes,pods")
        .succeeds()?;
    ns.kubectl(
        format!("create clusterrolebinding lister --clusterrole=lister --serviceaccount={name}:viewer")
            .as_str(),
    )
    .succeeds()?;
    let deployment = format!("/r/apps/v1/deployments/{name}/web");
    let cron_job = format!("/r/batch/v1/cronjobs/{name}/report");
    for (page, title) in [
        (&deployment, "web"),
        (&cron_job, "report"),
        (&node_page(ns)?, "Ready"),
    ] {
        dashboard.open(browser, &format!("{page}?ns={name}"))?;
        browser.wait_text("h1", title)?;
        offers(browser, &[])?;
    }
    for command in [
        "create role operator --verb=patch --resource=deployments/scale --resource-name=web",
        "create role runner --verb=create --resource=jobs",
        &format!("create rolebinding operator --role=operator --serviceaccount={name}:viewer"),
        &format!("create rolebinding runner --role=runner --serviceaccount={name}:viewer"),
    ] {
        ns.kubectl(command).succeeds()?;
    }
    // A new dashboard has no answers from before.
    let dashboard = Dashboard::start(&mut Dashboard::viewers_command(ns)?)?;
    dashboard.open(browser, &format!("{deployment}?ns={name}"))?;
    offers(browser, &["create", "scale"])?;
    dashboard.open(browser, &format!("{cron_job}?ns={name}"))?;
    offers(browser, &["create", "run"])?;
    // The server still decides.
    browser.click("[data-verb=run]")?;
    ns.kubectl("delete rolebinding runner").succeeds()?;
    eventually("the right is gone", || {
        ns.kubectl(format!(
            "auth can-i create jobs --as=system:serviceaccount:{name}:viewer"
        ))
        .fails(1)
    })?;
    browser.click("#proceed")?;
    browser.wait_text("#refusal", "forbidden")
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
        {"name": "d", "persistentVolumeClaim": {"claimName": "doomed"}},
        {"name": "e", "persistentVolumeClaim": {"claimName": "mobile"}},
    ]);
    let mut of_class = claim.clone();
    of_class["storageClassName"] = "following".into();
    ns.apply(&[
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "following"}, "provisioner": "skiff.dev/local",
            "volumeBindingMode": "WaitForFirstConsumer", "parameters": {"skiff.dev/follow-pod": "true"}}),
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "mobile"}, "spec": of_class}),
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "doomed"}, "spec": claim}),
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

    dashboard.open(
        browser,
        &format!("/r/-/v1/persistentvolumeclaims/{}/doomed", ns.name()),
    )?;
    confirm(browser, "delete")?;
    browser.wait_text("#toast", "doomed is terminating, waiting for pod scratch")?;
    dashboard.open(browser, &node_page(ns)?)?;
    browser.click("[data-verb=drain]")?;
    for fate in [
        "data is local",
        "mobile moves with the pod",
        "doomed is deleted",
        "scratch-c is deleted",
    ] {
        browser.wait_text("#drain", &format!("claim {fate}"))?;
    }
    for control in [
        "[value^=EmptyDir]",
        "[value^=Volume]",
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

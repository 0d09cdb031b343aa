//! Sleep beside the other writers of `replicas`.

use std::fs;

use anyhow::Result;
use serde_json::json;
use skiff_tests::{eventually, run};

use super::{app::App, site::Site};
use crate::{has, same};

/// Wakes the app, and checks its page and its replicas.
fn wakes_as(app: &App<'_>, text: &str, replicas: i32) -> Result<()> {
    app.wait_asleep()?;
    let route = app.by_cluster_ip(0)?;
    let visit = route.connect()?;
    app.wait_replicas(replicas)?;
    has(&route.exchange(visit, "/", "test")?, &[text])
}

pub fn an_autoscaler_pauses_and_resumes(site: &Site) -> Result<()> {
    let app = App::new(site)?.start()?;
    let route = app.by_cluster_ip(0)?;
    let visit = route.connect()?;
    app.ns
        .kubectl("autoscale deployment web --min 2 --max 4")
        .succeeds()?;
    app.wait_replicas(2)?;
    route.get_on(visit)?;
    app.wait_asleep()?;
    app.is_unmoved_by(|| {
        app.ns.kubectl(r#"patch hpa web -p {"spec":{"minReplicas":3}}"#).succeeds()?;
        let paused = r#"wait hpa/web --for=jsonpath={.status.conditions[?(@.type=="ScalingActive")].reason}=ScalingDisabled"#;
        app.ns.kubectl(paused).succeeds().map(drop)
    })?;
    wakes_as(&app, "Hello", 3)
}

/// The test acts as the operator, which copies the replicas to the Deployment.
pub fn a_custom_resource_is_scaled_instead_of_its_deployment(site: &Site) -> Result<()> {
    let mut app = App::new(site)?;
    let version = json!({"name": "v1", "served": true, "storage": true,
        "subresources": {"scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}},
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
    app.ns.apply(&[json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "shops.sleep.test"},
        "spec": {"group": "sleep.test", "scope": "Namespaced", "names": {"kind": "Shop", "plural": "shops"}, "versions": [version]}})])?;
    let shop = json!({"apiVersion": "sleep.test/v1", "kind": "Shop", "metadata": {"name": "web"}, "spec": {"size": 1}});
    let uid = eventually("the kind", || {
        app.ns
            .kubectl_with_input("create -f - -o jsonpath={.metadata.uid}", shop.to_string())
            .succeeds()
    })?;
    app.deployment["metadata"]["ownerReferences"] = json!([{"apiVersion": "sleep.test/v1", "kind": "Shop", "name": "web", "uid": uid, "controller": true}]);
    app.ns.apply(&[app.deployment.clone(), app.service.clone()])?;
    let operate = |from: u8, to: u8| {
        app.ns
            .kubectl(format!(
                "wait shop/web --timeout=60s --for=jsonpath={{.spec.size}}={to}"
            ))
            .succeeds()?;
        app.ns
            .kubectl(format!(
                "scale deployment web --current-replicas={from} --replicas={to}"
            ))
            .succeeds()
    };
    operate(1, 0)?;
    app.wait_asleep()?;
    let route = app.by_node_port(0)?;
    let visit = route.connect()?;
    operate(0, 1)?;
    route.get_on(visit).map(drop)
}

pub fn helm_upgrades_a_sleeping_release(site: &Site) -> Result<()> {
    let server = &site.servers[0];
    let mut app = App::new(site)?;
    let chart = server.home().join("chart");
    fs::create_dir_all(chart.join("templates"))?;
    fs::write(
        chart.join("Chart.yaml"),
        "apiVersion: v2\nname: web\nversion: 1.0.0\n",
    )?;
    for (tag, text, replicas) in [("v1", "Hello", 1), ("v2", "Bye", 1), ("v2", "Bye", 2)] {
        app.pod()["containers"][0]["image"] = json!(server.image(tag)?);
        app.deployment["spec"]["replicas"] = json!(replicas);
        fs::write(
            chart.join("templates/web.yaml"),
            format!("{}\n---\n{}", app.deployment, app.service),
        )?;
        let mut helm = server.link().netns().command("helm");
        helm.args([
            "upgrade",
            "--install",
            "--wait",
            "--namespace",
            app.ns.name(),
            "web",
        ])
        .arg(&chart);
        run(helm
            .env("KUBECONFIG", server.kubeconfig())
            .env("HOME", server.home()))?
        .succeeds()?;
        wakes_as(&app, text, replicas)?;
        app.wait_asleep()?;
    }
    Ok(())
}

pub fn server_side_apply_has_no_conflict_and_can_remove_the_annotation(site: &Site) -> Result<()> {
    let mut app = App::new(site)?;
    let apply = |app: &App<'_>, text: String| {
        app.ns
            .kubectl_with_input("apply --server-side -f -", text)
            .succeeds()
    };
    for replicas in [1, 1, 2] {
        app.deployment["spec"]["replicas"] = json!(replicas);
        apply(&app, format!("{}{}", app.deployment, app.service))?;
        wakes_as(&app, "Hello", replicas)?;
        app.wait_asleep()?;
    }
    app.service["metadata"]["annotations"] = json!({});
    apply(&app, app.service.to_string())?;
    app.wait_replicas(2)?;
    app.by_cluster_ip(0)?.get()?;
    app.wait_state("")?;
    let left = app
        .ns
        .kubectl("get deployment,service,endpointslice -o yaml")
        .succeeds()?;
    same(left.lines().find(|line| line.contains("skiff.dev/")), None)?;
    app.deployment["spec"]["replicas"] = json!(1);
    apply(&app, app.deployment.to_string()).map(drop)
}

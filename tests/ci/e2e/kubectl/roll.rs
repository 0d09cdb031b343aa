//! Scaling and rolling updates.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod};
use skiff_tests::{Cluster, container_status, eventually, is_ready, shell_pod, web_deployment, web_service};

use crate::{has, same};

skiff_tests::cases! {
    shared:
        scale_changes_the_number_of_pods,
        a_pod_keeps_its_status_for_a_second_after_its_image_changes,
        a_new_image_rolls_out_and_can_be_undone;
}

fn scale_changes_the_number_of_pods(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    ns.apply(&[web_deployment("web", &cluster.image("v1")?, 1)])?;
    ns.wait_rolled_out("web")?;
    same(
        ns.kubectl("scale deployment web --replicas=3").succeeds()?.trim(),
        "deployment.apps/web scaled",
    )?;
    ns.wait_rolled_out("web")?;
    same(ns.pods("app=web")?.len(), 3)?;
    has(
        &ns.kubectl("scale deployment web --current-replicas=7 --replicas=1")
            .fails(1)?,
        &["Expected replicas to be 7, was 3"],
    )?;
    ns.kubectl("scale deployment web --replicas=0").succeeds()?;
    let is_empty = |deployment: Option<&Deployment>| {
        deployment.is_some_and(|d| d.status.as_ref().is_some_and(|s| s.replicas.unwrap_or(0) == 0))
    };
    ns.wait("web", "to have no pods", is_empty)?;
    Ok(())
}

fn a_new_image_rolls_out_and_can_be_undone(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    ns.apply(&[
        web_deployment("web", &cluster.image("v1")?, 2),
        web_service("web"),
    ])?;
    let status = ns
        .kubectl("rollout status deployment/web --timeout=60s")
        .succeeds()?;
    has(&status, &["deployment \"web\" successfully rolled out"])?;
    let new = format!("set image deployment/web web={}", cluster.image("v2")?);
    same(
        ns.kubectl(new).succeeds()?.trim(),
        "deployment.apps/web image updated",
    )?;
    has(
        &ns.kubectl("rollout status deployment/web --timeout=60s")
            .succeeds()?,
        &["successfully rolled out"],
    )?;
    let history = ns.kubectl("rollout history deployment/web").succeeds()?;
    has(
        &history,
        &[
            "deployment.apps/web",
            "REVISION  CHANGE-CAUSE",
            "1         <none>",
            "2         <none>",
        ],
    )?;
    has(
        &ns.kubectl("rollout history deployment/web --revision=1")
            .succeeds()?,
        &["hello:v1", "pod-template-hash="],
    )?;
    same(
        ns.kubectl("rollout undo deployment/web").succeeds()?.trim(),
        "deployment.apps/web rolled back",
    )?;
    ns.wait_rolled_out("web")?;
    has(
        &ns.kubectl("get pods -l app=web -o jsonpath={..image}")
            .succeeds()?,
        &["hello:v1"],
    )?;
    let before = ns.pods("app=web")?;
    same(
        ns.kubectl("rollout restart deployment/web").succeeds()?.trim(),
        "deployment.apps/web restarted",
    )?;
    ns.kubectl("rollout status deployment/web --timeout=60s")
        .succeeds()?;
    // Old pods may still be terminating: count only the others, once the last old one is marked for deletion.
    eventually("two new pods to stay", || {
        let table = ns.kubectl("get pods -l app=web --no-headers").succeeds()?;
        let staying = table.lines().filter(|row| !row.contains(" Terminating "));
        let staying: Vec<&str> = staying.filter_map(|row| row.split(' ').next()).collect();
        same(staying.len(), 2)?;
        same(
            staying
                .iter()
                .filter(|name| before.iter().any(|old| old == *name))
                .count(),
            0,
        )
    })?;
    same(
        ns.kubectl("rollout pause deployment/web").succeeds()?.trim(),
        "deployment.apps/web paused",
    )?;
    same(
        ns.kubectl("rollout resume deployment/web").succeeds()?.trim(),
        "deployment.apps/web resumed",
    )
}

fn a_pod_keeps_its_status_for_a_second_after_its_image_changes(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let mut pod = shell_pod("p", &cluster.image("v1")?, "trap exit TERM; sleep 999 & wait");
    pod["spec"]["restartPolicy"] = "Always".into();
    ns.apply(&[pod])?;
    ns.wait_ready("p")?;
    let change = format!("set image pod/p main={}", cluster.image("v2")?);
    let is_restarted =
        |pod: &Pod| container_status(pod, "main").is_some_and(|status| status.restart_count == 1);
    let start = Instant::now();
    ns.kubectl(change).succeeds()?;
    ns.wait_pod("p", "to show the change", |pod| {
        !is_ready(pod) || is_restarted(pod)
    })?;
    ensure!(start.elapsed() >= Duration::from_secs(1));
    ns.wait_pod("p", "to run again", |pod| is_ready(pod) && is_restarted(pod))?;
    Ok(())
}

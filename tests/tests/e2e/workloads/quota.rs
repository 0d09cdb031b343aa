//! ResourceQuotas, and ReplicationControllers under them.

use anyhow::{Result, ensure};
use futures::future::join_all;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, ReplicationController, ResourceQuota};
use kube::{
    Api,
    api::{DeleteParams, ListParams, PostParams},
};
use serde_json::{Value, json};
use skiff_tests::{Cluster, Members, Namespace, eventually, web_deployment};

use crate::{has, same};

skiff_tests::cases! {
    shared: a_replication_controller_stays_within_its_quota;
    plain: creates_and_deletes_through_three_servers_never_exceed_a_quota;
}

fn quota(hard: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": {"hard": hard}})
}

fn wait_used(ns: &Namespace<'_>, expected: &Value) -> Result<()> {
    let is_used = |quota: Option<&ResourceQuota>| json!(quota)["status"]["used"] == *expected;
    ns.wait("q", &format!("to use {expected}"), is_used).map(drop)
}

fn a_replication_controller_stays_within_its_quota(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let template = web_deployment("web", &cluster.image("v1")?, 1)["spec"]["template"].take();
    ns.apply(&[
        quota(json!({"pods": "2", "replicationcontrollers": "1"})),
        json!({"apiVersion": "v1", "kind": "ReplicationController", "metadata": {"name": "web"},
            "spec": {"replicas": 3, "template": template}}),
    ])?;
    let wait_status = |what, holds: fn(&Value) -> bool| {
        ns.wait("web", what, |rc: Option<&ReplicationController>| {
            holds(&json!(rc)["status"])
        })
    };
    wait_status("to have two ready pods and a failure", |status| {
        status["readyReplicas"] == 2 && status["conditions"][0]["type"] == "ReplicaFailure"
    })?;
    let message = ns
        .kubectl("get rc web -o jsonpath={.status.conditions[0].message}")
        .ok()?;
    has(
        &message,
        &["exceeded quota: q, requested: pods=1, used: pods=2, limited: pods=2"],
    )?;
    has(
        &ns.kubectl("get quota").ok()?,
        &["pods: 2/2, replicationcontrollers: 1/1"],
    )?;

    ns.kubectl("scale rc web --replicas=1").ok()?;
    wait_status("to have one pod and no failure", |status| {
        status["replicas"] == 1 && status["conditions"].is_null()
    })?;
    let scale = ns
        .kubectl("get rc web --subresource=scale -o jsonpath={.status.selector}")
        .ok()?;
    same(scale.trim(), "app=web")?;
    wait_used(&ns, &json!({"pods": "1", "replicationcontrollers": "1"}))?;

    // Unlike kubectl, kube-rs names no propagation policy.
    cluster.block_on(
        ns.api::<ReplicationController>()
            .delete("web", &DeleteParams::default()),
    )?;
    wait_used(&ns, &json!({"pods": "1", "replicationcontrollers": "0"}))?;
    let orphan: Pod = ns.get(&ns.pods("app=web")?[0])?;
    same(orphan.metadata.owner_references, None)
}

/// The controller recounts after each delete, while all servers take creates.
fn creates_and_deletes_through_three_servers_never_exceed_a_quota() -> Result<()> {
    const LIMIT: usize = 40;
    let members = Members::start(3)?;
    let clients = (0..3).map(|number| members.block_on(members.connect(number)));
    let clients = clients.collect::<Result<Vec<_>>>()?;
    let maps: Vec<Api<ConfigMap>> = clients
        .iter()
        .map(|client| Api::namespaced(client.clone(), "default"))
        .collect();
    let quotas: Api<ResourceQuota> = Api::namespaced(clients[0].clone(), "default");
    let post = PostParams::default();
    eventually(
        "the CA",
        || Ok(members.block_on(maps[0].get("kube-root-ca.crt"))?),
    )?;
    // One more for the CA.
    let limit = serde_json::from_value(quota(json!({"configmaps": (LIMIT + 1).to_string()})))?;
    members.block_on(quotas.create(&post, &limit))?;

    let map: ConfigMap =
        serde_json::from_value(json!({"metadata": {"generateName": "m-", "labels": {"test": "quota"}}}))?;
    let ours = ListParams::default().labels("test=quota");
    // On a busy machine the leader may change. A request is then answered with 503 and may or may not have taken effect, and the
    // quota must hold all the same.
    let has_code =
        |error: &kube::Error, code| matches!(error, kube::Error::Api(status) if status.code == code);
    // Creates `count` ConfigMaps at once, and returns the refusals.
    let burst = |count: usize| -> Vec<String> {
        let creates = maps.iter().cycle().take(count).map(|api| api.create(&post, &map));
        let errors = members
            .block_on(join_all(creates))
            .into_iter()
            .filter_map(Result::err);
        errors
            .filter(|error| !has_code(error, 503))
            .map(|error| error.to_string())
            .collect()
    };
    // Asks for more than fits until the quota is full, and returns all that exist then.
    let fill = || -> Result<Vec<ConfigMap>> {
        let mut refusals = Vec::new();
        let stored = eventually("the quota to be full", || {
            refusals.extend(burst(9));
            let stored = members.block_on(maps[0].list(&ours))?.items;
            ensure!(stored.len() >= LIMIT, "not released yet");
            Ok(stored)
        })?;
        refusals
            .iter()
            .try_for_each(|refusal| has(refusal, &["exceeded quota: q"]))?;
        same(stored.len(), LIMIT)?;
        Ok(stored)
    };
    let refusals = burst(LIMIT);
    ensure!(refusals.is_empty(), "refused within the quota: {refusals:?}");
    for _ in 0..10 {
        for (map, api) in fill()?.iter().zip(&maps) {
            let name = map.metadata.name.as_deref().unwrap_or_default();
            // 404: an earlier delete took effect after its 503.
            if let Err(error) = members.block_on(api.delete(name, &DeleteParams::default())) {
                ensure!(has_code(&error, 503) || has_code(&error, 404), "{error}");
            }
        }
    }
    fill().map(drop)
}

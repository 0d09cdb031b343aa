//! ResourceQuotas, and ReplicationControllers under them.

use anyhow::{Context, Result, bail, ensure};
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
        .succeeds()?;
    has(
        &message,
        &["exceeded quota: q, requested: pods=1, used: pods=2, limited: pods=2"],
    )?;
    has(
        &ns.kubectl("get quota").succeeds()?,
        &["pods: 2/2, replicationcontrollers: 1/1"],
    )?;

    ns.kubectl("scale rc web --replicas=1").succeeds()?;
    wait_status("to have one pod and no failure", |status| {
        status["replicas"] == 1 && status["conditions"].is_null()
    })?;
    // The status and the quota stop counting the other pod before it is gone.
    let kept = eventually("one pod", || match ns.pods("app=web")?.as_slice() {
        [only] => Ok(only.clone()),
        several => bail!("there are {several:?}"),
    })?;
    let scale = ns
        .kubectl("get rc web --subresource=scale -o jsonpath={.status.selector}")
        .succeeds()?;
    same(scale.trim(), "app=web")?;
    wait_used(&ns, &json!({"pods": "1", "replicationcontrollers": "1"}))?;

    // Unlike kubectl, kube-rs names no propagation policy.
    cluster.block_on(
        ns.api::<ReplicationController>()
            .delete("web", &DeleteParams::default()),
    )?;
    wait_used(&ns, &json!({"pods": "1", "replicationcontrollers": "0"}))?;
    let orphan: Pod = ns.get(&kept)?;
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
    let term = || -> Result<u64> {
        let mut terms = Vec::new();
        for client in &clients {
            let request = http::Request::get("/metrics").body(Vec::new())?;
            let metrics = members.block_on(client.request_text(request))?;
            let line = metrics
                .lines()
                .find_map(|line| line.strip_prefix("skiff_store_term "));
            terms.push(line.context("the term's metric")?.parse()?);
        }
        Ok(terms.into_iter().max().unwrap_or_default())
    };
    // Only an election excuses a 503. Such a request may or may not have taken effect, and the quota must
    // hold all the same.
    let excuse = |error: &kube::Error, before: u64| -> Result<()> {
        ensure!(has_code(error, 503), "{error}");
        let after = eventually(&format!("the election that explains {error}"), || {
            Some(term()?)
                .filter(|after| *after > before)
                .context("the term is unchanged")
        })?;
        println!("an election (term {before} to {after}) caused {error}");
        Ok(())
    };
    // Creates `count` ConfigMaps at once. Returns how many were created, and how many the quota refused.
    let burst = |count: usize| -> Result<(usize, usize)> {
        let before = term()?;
        let creates = maps.iter().cycle().take(count).map(|api| api.create(&post, &map));
        let mut created = 0;
        let mut refused = 0;
        for result in members.block_on(join_all(creates)) {
            match result {
                Ok(_) => created += 1,
                Err(error) if error.to_string().contains("exceeded quota: q") => refused += 1,
                Err(error) => excuse(&error, before)?,
            }
        }
        Ok((created, refused))
    };
    // Asks for more than fits until the quota is full, and returns all that exist then.
    let fill = || -> Result<Vec<ConfigMap>> {
        // The inner result is not retried.
        let stored = eventually("the quota to be full", || {
            if let Err(error) = burst(9) {
                return Ok(Err(error));
            }
            let stored = members.block_on(maps[0].list(&ours))?.items;
            ensure!(stored.len() >= LIMIT, "not released yet");
            Ok(Ok(stored))
        })??;
        same(stored.len(), LIMIT)?;
        Ok(stored)
    };
    let (created, refused) = burst(LIMIT)?;
    ensure!(
        created > 0 && refused == 0,
        "{created} created and {refused} refused within the quota"
    );
    for _ in 0..10 {
        let before = term()?;
        for (map, api) in fill()?.iter().zip(&maps) {
            let name = map.metadata.name.as_deref().unwrap_or_default();
            if let Err(error) = members.block_on(api.delete(name, &DeleteParams::default())) {
                // 404: an earlier delete took effect after its 503.
                if !has_code(&error, 404) {
                    excuse(&error, before)?;
                }
            }
        }
    }
    fill().map(drop)
}

fn has_code(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == code)
}

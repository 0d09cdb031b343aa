use std::time::Duration;

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::{ConfigMap, Event, Namespace, PersistentVolume, Pod, ServiceAccount},
};
use serde_json::{Value, json};

use crate::{
    DeleteOptions,
    machinery::Object,
    testing::{Cluster, cluster::deployment},
};

const MINUTE: Duration = Duration::from_secs(60);

fn delete(propagation: &'static str) -> DeleteOptions {
    DeleteOptions {
        propagation: Some(propagation),
        ..DeleteOptions::default()
    }
}

async fn running() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.node("n1", "8");
    cluster.start();
    cluster.api.put::<Deployment>(deployment("web", 3, "v1"));
    cluster.settle(MINUTE).await;
    assert_eq!(cluster.api.all::<Pod>().len(), 3);
    cluster
}

fn left(cluster: &Cluster) -> (usize, usize, usize) {
    let api = &cluster.api;
    (
        api.all::<Deployment>().len(),
        api.all::<ReplicaSet>().len(),
        api.all::<Pod>().len(),
    )
}

#[tokio::test(start_paused = true)]
async fn what_belongs_to_a_deleted_owner_goes() {
    let mut cluster = running().await;
    cluster
        .api
        .remove::<Deployment>("default", "web", &delete("Background"));
    assert_eq!(left(&cluster).0, 0);
    cluster.settle(MINUTE).await;
    assert_eq!(left(&cluster), (0, 0, 0));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn in_the_foreground_the_owner_goes_last() {
    let mut cluster = running().await;
    cluster
        .api
        .remove::<Deployment>("default", "web", &delete("Foreground"));
    let mut seen = Vec::new();
    for _ in 0..200 {
        tokio::time::sleep(Duration::from_millis(5)).await;
        let now = left(&cluster);
        assert!(
            now.0 == 1 || (now.1, now.2) == (0, 0),
            "the owner left before its dependents: {now:?}"
        );
        assert!(now.1 == 1 || now.2 == 0, "the set left before its pods: {now:?}");
        seen.push(now);
        cluster.agents(|_| true);
    }
    assert_eq!(left(&cluster), (0, 0, 0), "{seen:?}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn orphans_stay_without_their_owner() {
    let mut cluster = running().await;
    cluster
        .api
        .remove::<Deployment>("default", "web", &delete("Orphan"));
    cluster.settle(MINUTE).await;
    assert_eq!(left(&cluster), (0, 1, 3));
    assert!(cluster.api.all::<ReplicaSet>()[0].controller().is_none());
    cluster.stop().await;
}

fn owned(name: &str, owners: Value) -> Value {
    json!({"metadata": {"namespace": "default", "name": name, "ownerReferences": owners}})
}

#[tokio::test(start_paused = true)]
async fn one_owner_left_is_enough_and_unknown_kinds_are_left_alone() {
    let mut cluster = Cluster::new();
    cluster.start();
    let owner: ConfigMap = cluster
        .api
        .put(json!({"metadata": {"namespace": "default", "name": "owner"}}));
    let reference = |kind: &str, name: &str, uid: &str| json!({"apiVersion": "v1", "kind": kind, "name": name, "uid": uid});
    let there = reference("ConfigMap", "owner", owner.uid());
    let gone = reference("ConfigMap", "gone", "uid-of-nobody");
    let foreign = reference("Widget", "w", "uid-of-a-widget");
    cluster.api.put::<ConfigMap>(owned("two", json!([there, gone])));
    cluster.api.put::<ConfigMap>(owned("none", json!([gone])));
    cluster.api.put::<ConfigMap>(owned("foreign", json!([foreign])));
    cluster
        .api
        .put::<Namespace>(json!({"metadata": {"name": "other"}}));
    // This object's owner exists, but in another namespace.
    let mut across = owned("across", json!([there]));
    across["metadata"]["namespace"] = json!("other");
    cluster.api.put::<ConfigMap>(across);
    cluster.settle(MINUTE).await;
    let two: ConfigMap = cluster.api.one("default", "two").unwrap();
    assert_eq!(two.metadata.owner_references.unwrap().len(), 1);
    assert!(cluster.api.one::<ConfigMap>("default", "none").is_none());
    assert!(cluster.api.one::<ConfigMap>("default", "foreign").is_some());
    assert!(cluster.api.one::<ConfigMap>("other", "across").is_none());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_is_no_longer_blocked_goes_at_once() {
    let mut cluster = Cluster::new();
    cluster.start();
    let owner = |name: &str| {
        let made: ConfigMap = cluster
            .api
            .put(json!({"metadata": {"namespace": "default", "name": name}}));
        json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": made.uid(), "blockOwnerDeletion": true})
    };
    let first = owner("first");
    let second = owner("second");
    let other = owner("other");
    cluster
        .api
        .put::<ConfigMap>(owned("shared", json!([first, other])));
    let mut held = owned("held", json!([second]));
    held["metadata"]["finalizers"] = json!(["example.com/held"]);
    cluster.api.put::<ConfigMap>(held);
    for name in ["first", "second"] {
        cluster
            .api
            .remove::<ConfigMap>("default", name, &delete("Foreground"));
    }
    cluster.settle(MINUTE).await;
    let there = |name: &str| cluster.api.one::<ConfigMap>("default", name);
    assert!(there("first").is_none(), "its dependent has another owner");
    assert_eq!(
        there("shared").unwrap().metadata.owner_references.unwrap().len(),
        1
    );
    assert!(there("second").is_some(), "its dependent is still there");
    cluster.api.change::<ConfigMap>("default", "held", |held| {
        held["metadata"]["ownerReferences"][0]["blockOwnerDeletion"] = json!(false);
    });
    cluster.settle(MINUTE).await;
    assert!(there("second").is_none() && there("held").is_some());
    cluster.stop().await;
}

/// ConfigMaps `0` to `length - 1`, each a blocking dependent of the next, and the last of the first.
fn cycle(cluster: &Cluster, length: usize) -> Vec<Value> {
    let create = |number: usize| {
        let map: ConfigMap = cluster.api.put(owned(&number.to_string(), json!([])));
        json!([map.controller_reference()])
    };
    let references: Vec<Value> = (0..length).map(create).collect();
    for number in 0..length {
        cluster
            .api
            .change::<ConfigMap>("default", &number.to_string(), |map| {
                map["metadata"]["ownerReferences"] = references[(number + 1) % length].clone();
            });
    }
    references
}

fn in_cycle(cluster: &Cluster) -> usize {
    let maps = cluster.api.all::<ConfigMap>();
    maps.iter()
        .filter(|map| map.name().parse::<usize>().is_ok())
        .count()
}

#[tokio::test(start_paused = true)]
async fn foreground_deletion_of_a_cycle_ends_however_many_members_were_deleted_and_wherever_it_is_killed() {
    for (length, deleted) in [(1, 1), (2, 2), (3, 1), (3, 3)] {
        for writes in 0..8 {
            let mut cluster = Cluster::new();
            cycle(&cluster, length);
            cluster.start();
            cluster.settle(MINUTE).await;
            assert_eq!(in_cycle(&cluster), length);
            cluster.api.die_after(Some(writes));
            for number in 0..deleted {
                cluster
                    .api
                    .remove::<ConfigMap>("default", &number.to_string(), &delete("Foreground"));
            }
            cluster.settle(MINUTE).await;
            if cluster.api.is_dead() {
                cluster.restart().await;
                cluster.settle(MINUTE).await;
            }
            assert_eq!(in_cycle(&cluster), 0, "{deleted} of {length}, {writes} writes");
            cluster.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_of_a_cycle_still_waits_for_its_other_dependents() {
    let mut cluster = Cluster::new();
    let mut held = owned("held", cycle(&cluster, 3).remove(0));
    held["metadata"]["finalizers"] = json!(["example.com/held"]);
    cluster.api.put::<ConfigMap>(held);
    cluster.start();
    cluster
        .api
        .remove::<ConfigMap>("default", "0", &delete("Foreground"));
    cluster.settle(MINUTE).await;
    assert!(cluster.api.one::<ConfigMap>("default", "0").is_some());
    cluster.api.change::<ConfigMap>("default", "held", |held| {
        held["metadata"]["finalizers"] = json!([])
    });
    cluster.settle(MINUTE).await;
    assert_eq!(in_cycle(&cluster), 0);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn killed_after_any_write_and_started_again_the_collector_ends_in_the_same_state() {
    for propagation in ["Background", "Foreground", "Orphan"] {
        let expected = if propagation == "Orphan" {
            (0, 1, 3)
        } else {
            (0, 0, 0)
        };
        let mut survived = false;
        for writes in 0..60 {
            let mut cluster = running().await;
            cluster.api.die_after(Some(writes));
            cluster
                .api
                .remove::<Deployment>("default", "web", &delete(propagation));
            cluster.settle(Duration::from_secs(8)).await;
            survived = !cluster.api.is_dead();
            cluster.restart().await;
            cluster.settle(MINUTE).await;
            assert_eq!(
                left(&cluster),
                expected,
                "{propagation}, killed after {writes} writes"
            );
            cluster.stop().await;
            if survived {
                break;
            }
        }
        assert!(survived, "no run was long enough to finish");
    }
}

#[tokio::test(start_paused = true)]
async fn a_namespace_has_its_account_and_ca_and_goes_with_all_it_contains() {
    let mut cluster = running().await;
    cluster
        .api
        .put::<Namespace>(json!({"metadata": {"name": "team"}}));
    cluster.settle(MINUTE).await;
    assert!(cluster.api.one::<ServiceAccount>("team", "default").is_some());
    let ca = |c: &Cluster| {
        c.api
            .one::<ConfigMap>("team", "kube-root-ca.crt")
            .and_then(|m| m.data)
    };
    assert_eq!(ca(&cluster).unwrap()["ca.crt"], "CA");
    cluster.api.change::<ConfigMap>("team", "kube-root-ca.crt", |m| {
        m["data"] = json!({"ca.crt": "forged"})
    });
    cluster.settle(MINUTE).await;
    assert_eq!(ca(&cluster).unwrap()["ca.crt"], "CA");
    cluster.root_ca.send_replace("next CA, CA".into());
    cluster.settle(MINUTE).await;
    assert_eq!(ca(&cluster).unwrap()["ca.crt"], "next CA, CA");
    cluster
        .api
        .remove::<ServiceAccount>("team", "default", &DeleteOptions::default());
    cluster
        .api
        .remove::<ConfigMap>("team", "kube-root-ca.crt", &DeleteOptions::default());
    cluster.settle(MINUTE).await;
    assert!(cluster.api.one::<ServiceAccount>("team", "default").is_some());
    assert!(ca(&cluster).is_some());

    let mut web = deployment("web", 2, "v1");
    web["metadata"]["namespace"] = json!("team");
    cluster.api.put::<Deployment>(web);
    cluster.settle(MINUTE).await;
    cluster
        .api
        .remove::<Namespace>("", "team", &DeleteOptions::default());
    cluster.settle(MINUTE).await;
    assert!(cluster.api.one::<Namespace>("", "team").is_none());
    assert_eq!(
        cluster
            .api
            .all::<Pod>()
            .iter()
            .filter(|p| p.namespace() == "team")
            .count(),
        0
    );
    assert!(cluster.api.one::<ServiceAccount>("team", "default").is_none());
    assert_eq!(left(&cluster), (1, 1, 3), "other namespaces are untouched");
    let warnings = cluster
        .api
        .all::<Event>()
        .into_iter()
        .filter(|e| e.type_.as_deref() == Some("Warning"));
    assert_eq!(warnings.count(), 0);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_owner_reference_that_cannot_be_resolved_deletes_nothing() {
    let cluster = running().await;
    let api = &cluster.api;
    let mut owner = api.all::<ReplicaSet>()[0].controller_reference();
    api.put::<PersistentVolume>(json!({"metadata": {"name": "data", "ownerReferences": [owner]}}));
    owner.api_version = "apps/v1beta2".into();
    api.put::<ConfigMap>(
        json!({"metadata": {"namespace": "default", "name": "old", "ownerReferences": [owner]}}),
    );
    cluster.settle(MINUTE).await;
    api.remove::<Deployment>("default", "web", &delete("Background"));
    cluster.settle(MINUTE).await;
    assert!(!api.one::<PersistentVolume>("", "data").unwrap().is_terminating());
    assert!(api.one::<ConfigMap>("default", "old").is_some());
}

#[tokio::test(start_paused = true)]
async fn an_event_explains_an_owner_in_another_namespace() {
    let cluster = running().await;
    let api = &cluster.api;
    let owner = api.all::<Deployment>()[0].controller_reference();
    api.put::<Namespace>(json!({"metadata": {"name": "other"}}));
    cluster.settle(MINUTE).await;
    let copy = json!({"metadata": {"namespace": "other", "name": "copy", "ownerReferences": [owner]}});
    api.put::<ConfigMap>(copy);
    cluster.settle(MINUTE).await;
    assert!(api.one::<ConfigMap>("other", "copy").is_none());
    let events = api.all::<Event>();
    let explaining = events
        .iter()
        .filter(|event| event.reason.as_deref() == Some("OwnerRefInvalidNamespace"));
    let namespaces = Vec::from_iter(explaining.map(|event| event.metadata.namespace.as_deref()));
    assert_eq!(namespaces, [Some("other")]);
}

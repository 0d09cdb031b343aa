//! The times of a wait's Events, and the waits of the controllers in a whole cluster.

use k8s_openapi::api::{
    apps::v1::{DaemonSet, Deployment, StatefulSet},
    batch::v1::Job,
    core::v1::{ConfigMap, Event, Namespace, PersistentVolume, PersistentVolumeClaim, Pod},
};
use serde_json::json;

use super::*;
use crate::{DeleteOptions, testing::Cluster};

const SECOND: Duration = Duration::from_secs(1);

/// Reconciles one object every second, and returns the second and the severity of each Event.
fn reports(seconds: u32, wait_at: impl Fn(u32) -> Option<Wait>) -> Vec<(u32, Severity)> {
    let mut waits = Waits::default();
    let start = Instant::now();
    let report = |second| {
        let step = waits.observe("test", "uid", wait_at(second).as_ref(), start + SECOND * second);
        Some((second, step.report?))
    };
    (0..seconds).filter_map(report).collect()
}

#[test]
fn a_lasting_wait_is_noticed_then_warned_about_and_renewed() {
    use Severity::{Normal, Warning};
    let wait = || Wait::for_deletion("a");
    assert_eq!(
        reports(3000, |_| Some(wait())),
        [(10, Normal), (120, Warning), (1920, Warning)]
    );
    assert_eq!(
        reports(3000, |_| Some(wait().intended())),
        [(10, Normal), (1810, Normal)]
    );
}

#[test]
fn waits_that_end_or_change_in_time_get_no_event() {
    let interrupted = |second: u32| (!second.is_multiple_of(10)).then(|| Wait::for_deletion("a"));
    assert_eq!(reports(300, interrupted), []);
    let changing = |second: u32| Some(Wait::for_deletion(&(second / 10).to_string()));
    assert_eq!(reports(300, changing), []);
}

#[test]
fn the_wait_of_a_deleted_object_is_forgotten() {
    let mut waits = Waits::default();
    let start = Instant::now();
    waits.observe("test", "deleted", Some(&Wait::for_deletion("a")), start);
    waits.observe("test", "other", None, start + FORGET_AFTER);
    assert_eq!(waits.current.capacity(), 0);
}

fn template(name: &str, image: &str) -> Value {
    json!({"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "c", "image": image}]}})
}

fn workload(name: &str, mut spec: Value) -> Value {
    spec["selector"] = json!({"matchLabels": {"app": name}});
    spec["template"] = template(name, "good");
    json!({"metadata": {"namespace": "default", "name": name}, "spec": spec})
}

fn held(namespace: &str, name: &str) -> Value {
    json!({"metadata": {"namespace": namespace, "name": name, "finalizers": ["example.test/hold"]}})
}

#[tokio::test(start_paused = true)]
async fn every_object_that_waits_for_ever_says_for_what() {
    let mut cluster = Cluster::new();
    cluster.node("a", "8");
    cluster.start();
    let api = cluster.api.clone();
    let pod = |name: &str, mut spec: Value| {
        spec["containers"] = json!([{"name": "c", "image": "good"}]);
        api.put::<Pod>(json!({"metadata": {"namespace": "default", "name": name}, "spec": spec}));
    };
    pod("foreign", json!({"schedulerName": "absent"}));
    pod(
        "gated",
        json!({"schedulingGates": [{"name": "example.test/gate"}]}),
    );
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "used"}}]);
    pod("user", json!({"nodeName": "a", "volumes": volumes}));
    let storage = json!({"storage": "1Gi"});
    api.put::<PersistentVolume>(json!({"metadata": {"name": "bound"},
        "spec": {"capacity": storage, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/a"}}}));
    api.put::<PersistentVolumeClaim>(json!({"metadata": {"namespace": "default", "name": "used"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": storage}}}));
    api.put::<Namespace>(json!({"metadata": {"name": "old"}, "spec": {"finalizers": ["kubernetes"]}}));
    api.put::<ConfigMap>(held("old", "inside"));
    let owner = api.put::<ConfigMap>(json!({"metadata": {"namespace": "default", "name": "owner"}}));
    let mut dependent = held("default", "dependent");
    dependent["metadata"]["ownerReferences"] = json!([owner.controller_reference()]);
    api.put::<ConfigMap>(dependent);
    api.put::<Job>(workload("managed", json!({"managedBy": "example.test/queue"})));
    api.put::<StatefulSet>(workload("set", json!({"replicas": 2})));
    api.put::<Deployment>(workload("healthy", json!({"replicas": 2})));
    let one_at_a_time =
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0, "maxSurge": 1}});
    api.put::<Deployment>(workload("web", json!({"replicas": 2, "strategy": one_at_a_time})));
    api.put::<DaemonSet>(workload("daemon", json!({"updateStrategy": one_at_a_time})));
    let can_start = |pod: &Pod| pod.name() != "set-0" && json!(pod.spec)["containers"][0]["image"] == "good";
    cluster.settle_with(5 * SECOND, can_start).await;

    api.change::<Deployment>("default", "web", |it| {
        it["spec"]["template"] = template("web", "bad")
    });
    api.change::<DaemonSet>("default", "daemon", |it| {
        it["spec"]["template"] = template("daemon", "bad")
    });
    let now = DeleteOptions::default();
    api.remove::<Namespace>("", "old", &now);
    api.remove::<PersistentVolumeClaim>("default", "used", &now);
    api.remove::<PersistentVolume>("", "bound", &now);
    let foreground = DeleteOptions {
        propagation: Some("Foreground"),
        ..now
    };
    api.remove::<ConfigMap>("default", "owner", &foreground);
    let end = Instant::now() + WARN_AFTER + 10 * SECOND;
    while Instant::now() < end {
        cluster.beat("a");
        cluster.settle_with(5 * SECOND, can_start).await;
    }

    let events = api.all::<Event>();
    let messages = |name: &str, severity: &str| -> Vec<&str> {
        let is_wanted = |event: &&Event| {
            event.involved_object.name.as_deref() == Some(name) && event.type_.as_deref() == Some(severity)
        };
        let wanted = events.iter().filter(is_wanted);
        wanted.filter_map(|event| event.message.as_deref()).collect()
    };
    for (name, severity, words) in [
        ("foreign", "Warning", "the scheduler absent"),
        ("gated", "Normal", "the scheduling gate example.test/gate"),
        ("used", "Warning", "pod user, which uses the claim"),
        ("bound", "Warning", "claim default/used"),
        (
            "old",
            "Warning",
            "ConfigMap old/inside, which has the finalizer example.test/hold",
        ),
        ("owner", "Warning", "its dependent ConfigMap dependent"),
        ("dependent", "Warning", "the finalizer example.test/hold"),
        ("managed", "Warning", "example.test/queue"),
        ("set", "Warning", "pod set-0 to become ready"),
        ("web", "Warning", "the pods of ReplicaSet web-"),
        ("daemon", "Warning", "pod daemon-"),
    ] {
        let found = messages(name, severity);
        let matching = found.iter().filter(|message| message.contains(words));
        assert_eq!(matching.count(), 1, "{name}: {found:?}");
    }
    for name in ["gated", "healthy", "user"] {
        assert_eq!(messages(name, "Warning"), [""; 0], "{name}");
    }
}

use serde_json::{Value, json};

use super::*;
use crate::kinds::pod::resources::to_value;

fn core(plural: &str) -> Evaluator<'_> {
    Evaluator::new("", plural).unwrap()
}

fn quota(hard: &Value) -> Value {
    json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})
}

/// Asserts the total of `objects` for a quota that limits the names in `expected`.
#[track_caller]
fn assert_total(evaluator: Evaluator<'_>, objects: &[Value], expected: Value) {
    assert_eq!(
        to_value(&evaluator.total(&quota(&expected), objects, 100)),
        expected
    );
}

fn container(name: &str, cpu: &str) -> Value {
    json!({"name": name, "resources": {"requests": {"cpu": cpu}}})
}

#[test]
fn a_pod_uses_its_containers_sidecars_and_overhead() {
    let amounts = json!({"cpu": "1", "memory": "1Gi", "hugepages-2Mi": "4Mi", "example.com/gpu": "2"});
    let mut sidecar = container("sidecar", "500m");
    sidecar["restartPolicy"] = json!("Always");
    let mut pod = json!({"spec": {
        "containers": [{"name": "main", "resources": {"requests": amounts, "limits": amounts}}],
        "initContainers": [sidecar, container("init", "2")],
        "overhead": {"cpu": "100m", "ephemeral-storage": "1Mi"},
    }});
    let expected = json!({
        "pods": "1", "count/pods": "1", "cpu": "2600m", "requests.cpu": "2600m", "limits.cpu": "1100m", "memory": "1Gi",
        "hugepages-2Mi": "4Mi", "requests.hugepages-2Mi": "4Mi", "requests.example.com/gpu": "2",
        "requests.ephemeral-storage": "1Mi", "limits.ephemeral-storage": "0",
    });
    assert_total(core("pods"), &[pod.clone()], expected);
    pod["spec"]["resources"] = json!({"requests": {"cpu": "4"}});
    assert_total(core("pods"), &[pod], json!({"cpu": "4100m", "memory": "1Gi"}));
}

#[test]
fn pods_that_have_ended_or_are_stuck_in_deletion_count_only_as_objects() {
    let deleted = |grace: i64| json!({"metadata": {"deletionTimestamp": "1970-01-01T00:01:00Z", "deletionGracePeriodSeconds": grace}});
    let pods = [json!({"status": {"phase": "Failed"}}), deleted(30), deleted(40)];
    assert_total(core("pods"), &pods, json!({"pods": "1", "count/pods": "3"}));
}

#[test]
fn a_resize_is_charged_when_it_grows_and_released_when_the_node_has_applied_it() {
    let pod = |spec, status| json!({"spec": {"containers": [container("c", spec)]}, "status": {"containerStatuses": [container("c", status)]}});
    let quota = quota(&json!({"cpu": "9", "pods": "1"}));
    let requested = |new, old| to_value(&core("pods").requested(&quota, &new, Some(&old), 0).unwrap());
    assert_eq!(requested(pod("3", "1"), pod("1", "1")), json!({"cpu": "2"}));
    assert_eq!(requested(pod("1", "3"), pod("3", "3")), json!({}));
    assert_total(core("pods"), &[pod("1", "3")], json!({"cpu": "3"}));
}

#[test]
fn a_pod_level_resize_releases_nothing_before_it_is_applied() {
    let limit = |cpu: &str| json!({"resources": {"limits": {"cpu": cpu}}});
    let mut spec = limit("3");
    spec["containers"] = json!([limit("2"), limit("2")]);
    let adding = json!({"conditions": [{"type": "PodResizePending"}]});
    for (status, used) in [
        (json!({}), "3"),
        (limit("2"), "3"),
        (limit("5"), "5"),
        (adding, "4"),
        (json!({"observedGeneration": 1}), "4"),
    ] {
        let pod = json!({"metadata": {"generation": 2}, "spec": spec, "status": status});
        assert_total(core("pods"), &[pod], json!({"limits.cpu": used}));
    }
}

#[test]
fn services_use_node_ports_and_load_balancers() {
    let service = |kind: &str, allocates: bool| json!({"spec": {"type": kind, "allocateLoadBalancerNodePorts": allocates, "ports": [{"nodePort": 30000}, {}]}});
    let services = [
        service("ClusterIP", true),
        service("NodePort", true),
        service("LoadBalancer", true),
        service("LoadBalancer", false),
    ];
    let expected = json!({"services": "4", "services.nodeports": "5", "services.loadbalancers": "2"});
    assert_total(core("services"), &services, expected);
}

#[test]
fn claims_use_storage_by_class_including_an_allocated_expansion() {
    let claim = |class: &str, size: &str| json!({"spec": {"storageClassName": class, "resources": {"requests": {"storage": size}}}});
    let mut expanded = claim("fast", "1Gi");
    expanded["status"] = json!({"allocatedResources": {"storage": "3Gi"}});
    let expected = json!({
        "persistentvolumeclaims": "3", "requests.storage": "6Gi",
        "fast.storageclass.storage.k8s.io/requests.storage": "4Gi",
        "fast.storageclass.storage.k8s.io/persistentvolumeclaims": "2",
        "slow.storageclass.storage.k8s.io/requests.storage": "0",
    });
    assert_total(
        core(CLAIMS),
        &[claim("fast", "1Gi"), expanded, claim("", "2Gi")],
        expected,
    );
}

#[test]
fn any_resource_but_events_is_counted() {
    let objects = [json!({}), json!({})];
    assert_total(
        core("secrets"),
        &objects,
        json!({"secrets": "2", "count/secrets": "2"}),
    );
    let custom = Evaluator::new("example.com", "pods").unwrap();
    assert_total(custom, &objects, json!({"count/pods.example.com": "2"}));
    assert_eq!(
        custom
            .limited(&quota(&json!({"pods": "1", "count/pods": "1"})))
            .count(),
        0
    );
    assert!(Evaluator::new("", "events").is_none());
}

#[test]
fn scopes_select_pods() {
    let term = json!({"podAffinityTerm": {"namespaceSelector": {}}});
    let pods = [
        json!({"spec": {"activeDeadlineSeconds": 1, "priorityClassName": "high"}}),
        json!({"spec": {"containers": [container("c", "1")], "priorityClassName": "low"}}),
        json!({"spec": {"affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [term]}}}}),
    ];
    let priority = |operator: &str| json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": operator, "values": ["high"]}]}});
    for (spec, expected) in [
        (json!({}), [true, true, true]),
        (json!({"scopes": ["Terminating"]}), [true, false, false]),
        (
            json!({"scopes": ["NotTerminating", "BestEffort"]}),
            [false, false, true],
        ),
        (json!({"scopes": ["NotBestEffort"]}), [false, true, false]),
        (
            json!({"scopes": ["CrossNamespacePodAffinity"]}),
            [false, false, true],
        ),
        (json!({"scopes": ["PriorityClass"]}), [true, true, false]),
        (
            json!({"scopes": ["VolumeAttributesClass"]}),
            [false, false, false],
        ),
        (priority("In"), [true, false, false]),
        (priority("NotIn"), [false, true, true]),
        (priority("DoesNotExist"), [false, false, true]),
    ] {
        let quota = json!({"spec": spec});
        assert_eq!(
            pods.each_ref().map(|pod| scopes::select(&quota, "pods", pod)),
            expected,
            "{spec}"
        );
    }
}

#[test]
fn an_object_that_enters_a_scope_is_charged_in_full() {
    let quota =
        json!({"spec": {"hard": {"persistentvolumeclaims": "1"}, "scopes": ["VolumeAttributesClass"]}});
    let old = json!({});
    let new = json!({"spec": {"volumeAttributesClassName": "gold"}});
    let requested = |old| core(CLAIMS).requested(&quota, &new, Some(old), 0).unwrap().len();
    assert_eq!((requested(&old), requested(&new)), (1, 0));
}

#[test]
fn refusals_have_the_messages_of_kubernetes() {
    let quota = quota(&json!({"cpu": "1", "limits.memory": "1Gi", "pods": "2"}));
    let pod = json!({"spec": {"containers": [container("b", "1"), {"name": "a"}]}});
    assert_eq!(
        core("pods").requested(&quota, &pod, None, 0).unwrap_err(),
        "failed quota: q: must specify cpu for: a; limits.memory for: a,b"
    );
    assert_eq!(
        core("pods").requested(&quota, &pod, Some(&pod), 0),
        Ok(Amounts::new())
    );
    let used = amounts(Some(&json!({"cpu": "600m", "limits.memory": "2Gi", "pods": "1"})));
    let request = |cpu: &str| charge(&quota, &used, &amounts(Some(&json!({"cpu": cpu, "pods": "1"}))));
    assert_eq!(
        request("500m").unwrap_err(),
        "exceeded quota: q, requested: cpu=500m, used: cpu=600m, limited: cpu=1"
    );
    assert_eq!(
        to_value(&request("400m").unwrap()),
        json!({"cpu": "1", "limits.memory": "2Gi", "pods": "2"})
    );
}

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{
    core::v1::{Endpoints, Node, Pod, Service},
    discovery::v1::EndpointSlice,
};
use serde_json::{Value, json};

use super::{backends, slices::plan};
use crate::{
    DeleteOptions,
    machinery::Object,
    testing::{Cluster, MemoryApi},
};

fn service(change: impl FnOnce(&mut Value)) -> Value {
    let mut value = json!({
        "metadata": {"namespace": "default", "name": "web", "labels": {"team": "a"}},
        "spec": {"clusterIP": "10.96.0.9", "selector": {"app": "web"},
                 "ports": [{"name": "http", "port": 80, "targetPort": "http", "protocol": "TCP"}]},
    });
    change(&mut value);
    value
}

fn pod(name: &str, ip: &str, port: i32, ready: bool) -> Value {
    let status = if ready { "True" } else { "False" };
    json!({
        "metadata": {"namespace": "default", "name": name, "uid": format!("u-{name}"), "labels": {"app": "web"}},
        "spec": {"nodeName": "n1", "hostname": name, "subdomain": "web",
                 "containers": [{"name": "c", "ports": [{"name": "http", "containerPort": port, "protocol": "TCP"}]}]},
        "status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
                   "conditions": [{"type": "Ready", "status": status}]},
    })
}

fn planned(service: Value, pods: Vec<Value>, existing: Vec<EndpointSlice>) -> super::slices::Plan {
    let service: Service = serde_json::from_value(service).unwrap();
    let pods: Vec<Arc<Pod>> = pods
        .into_iter()
        .map(|p| Arc::new(serde_json::from_value(p).unwrap()))
        .collect();
    let backends = backends::for_service(&service, &pods, &|_| Some("zone-1".to_owned())).listed;
    plan(&service, &backends, existing.into_iter().map(Arc::new).collect())
}

#[test]
fn endpoints_carry_conditions_target_node_zone_and_hostname() {
    let mut going = pod("c", "10.0.0.3", 8080, true);
    going["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    let mut ended = pod("d", "10.0.0.4", 8080, false);
    ended["status"]["phase"] = json!("Succeeded");
    let pods = vec![
        pod("a", "10.0.0.1", 8080, true),
        pod("b", "10.0.0.2", 8080, false),
        going,
        ended,
    ];
    let plan = planned(service(|_| {}), pods, Vec::new());
    let [slice] = &plan.create[..] else {
        panic!("{} slices", plan.create.len())
    };
    let value = serde_json::to_value(slice).unwrap();
    assert_eq!(
        value["metadata"]["labels"],
        json!({"team": "a", "kubernetes.io/service-name": "web",
        "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"})
    );
    assert_eq!(
        value["ports"],
        json!([{"name": "http", "port": 8080, "protocol": "TCP"}])
    );
    let endpoints = value["endpoints"].as_array().unwrap();
    let find = |name: &str| endpoints.iter().find(|e| e["targetRef"]["name"] == name);
    assert_eq!(
        find("a").unwrap(),
        &json!({"addresses": ["10.0.0.1"], "conditions": {"ready": true, "serving": true, "terminating": false},
                "hostname": "a", "nodeName": "n1", "zone": "zone-1",
                "targetRef": {"kind": "Pod", "name": "a", "namespace": "default", "uid": "u-a"}})
    );
    let conditions =
        |ready, serving, terminating| json!({"ready": ready, "serving": serving, "terminating": terminating});
    assert_eq!(find("b").unwrap()["conditions"], conditions(false, false, false));
    assert_eq!(find("c").unwrap()["conditions"], conditions(false, true, true));
    assert!(find("d").is_none());

    let publish = service(|s| s["spec"]["publishNotReadyAddresses"] = json!(true));
    let plan = planned(publish, vec![pod("b", "10.0.0.2", 8080, false)], Vec::new());
    assert_eq!(
        plan.create[0].endpoints.as_ref().unwrap()[0]
            .conditions
            .as_ref()
            .unwrap()
            .ready,
        Some(true)
    );
}

#[test]
fn slices_hold_a_hundred_group_by_port_and_change_as_little_as_possible() {
    let pods: Vec<Value> = (0..250)
        .map(|i| pod(&format!("p{i}"), &format!("10.0.1.{i}"), 8080, true))
        .collect();
    let plan = planned(service(|_| {}), pods.clone(), Vec::new());
    let mut sizes: Vec<usize> = plan
        .create
        .iter()
        .map(|s| s.endpoints.as_ref().unwrap().len())
        .collect();
    sizes.sort_unstable();
    assert_eq!(sizes, [50, 100, 100]);

    let named = |(i, mut s): (usize, EndpointSlice)| {
        s.metadata.name = Some(format!("web-{i}"));
        s
    };
    let existing: Vec<EndpointSlice> = plan.create.into_iter().enumerate().map(named).collect();
    let again = planned(service(|_| {}), pods.clone(), existing.clone());
    assert!(again.create.is_empty() && again.update.is_empty() && again.delete.is_empty());

    let fewer = planned(service(|_| {}), pods[1..].to_vec(), existing.clone());
    assert_eq!(
        (fewer.create.len(), fewer.update.len(), fewer.delete.len()),
        (0, 1, 0)
    );

    // Another port in one pod: a slice of its own.
    let mut mixed = pods;
    mixed[0] = pod("p0", "10.0.1.0", 9090, true);
    let mixed = planned(service(|_| {}), mixed, existing.clone());
    assert_eq!((mixed.create.len(), mixed.update.len()), (1, 1));

    // Without endpoints, one empty slice remains.
    let none = planned(service(|_| {}), Vec::new(), existing);
    assert_eq!(
        (none.create.len(), none.update.len(), none.delete.len()),
        (0, 1, 2)
    );
    assert_eq!(none.update[0].1.endpoints, Some(Vec::new()));
}

fn ready(api: &MemoryApi) -> Vec<String> {
    let slices = api.all::<EndpointSlice>();
    let endpoints = slices.into_iter().flat_map(|s| s.endpoints.unwrap_or_default());
    let ready = endpoints.filter(|e| e.conditions.as_ref().unwrap().ready == Some(true));
    let mut ready: Vec<String> = ready.map(|e| e.addresses[0].clone()).collect();
    ready.sort();
    ready
}

#[tokio::test(start_paused = true)]
async fn readiness_reaches_slices_and_endpoints_within_milliseconds() {
    let mut cluster = Cluster::new();
    cluster.node("n1", "8");
    cluster.start();
    cluster.api.put::<Service>(service(|_| {}));
    cluster
        .api
        .put::<Service>(json!({"metadata": {"namespace": "default", "name": "manual"}, "spec": {}}));
    cluster.api.put::<Pod>(pod("a", "10.0.0.1", 8080, true));
    cluster.api.put::<Pod>(pod("b", "10.0.0.2", 8080, false));
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert_eq!(ready(&cluster.api), ["10.0.0.1"]);
    cluster.api.change::<Pod>("default", "b", |p| {
        p["status"]["conditions"][0] =
            json!({"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:07Z"});
    });
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert_eq!(ready(&cluster.api), ["10.0.0.1", "10.0.0.2"]);
    assert_eq!(cluster.api.all::<EndpointSlice>().len(), 1);

    let endpoints: Endpoints = cluster.api.one("default", "web").unwrap();
    let subset = &endpoints.subsets.as_ref().unwrap()[0];
    assert_eq!(subset.addresses.as_ref().unwrap().len(), 2);
    assert_eq!(subset.ports.as_ref().unwrap()[0].port, 8080);
    let slices = cluster.api.all::<EndpointSlice>();
    for annotations in [endpoints.annotations(), slices[0].annotations()] {
        assert_eq!(annotations[super::trigger::LAST_CHANGE], "2026-01-01T00:00:07Z");
    }
    assert!(
        cluster.api.one::<Endpoints>("default", "manual").is_none(),
        "without a selector: left alone"
    );

    let writes = cluster.api.writes();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(
        cluster.api.writes(),
        writes,
        "nothing changes, nothing is written"
    );

    cluster
        .api
        .remove::<Pod>("default", "a", &DeleteOptions::default());
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert_eq!(ready(&cluster.api), ["10.0.0.2"]);
    let slices = cluster.api.all::<EndpointSlice>();
    assert!(
        !slices[0].annotations().contains_key(super::trigger::LAST_CHANGE),
        "a pod that goes is not timed"
    );
    cluster
        .api
        .remove::<Service>("default", "web", &DeleteOptions::default());
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(cluster.api.one::<Endpoints>("default", "web").is_none());
    assert!(cluster.api.all::<EndpointSlice>().is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn endpoints_written_by_hand_for_a_service_without_selector_get_slices() {
    let mut cluster = Cluster::new();
    let api = cluster.api.clone();
    let metadata = || json!({"namespace": "default", "name": "db", "labels": {"team": "a"}});
    let database = api.put::<Endpoints>(json!({"metadata": metadata(), "subsets": [{
        "addresses": [{"ip": "192.0.2.7"}], "notReadyAddresses": [{"ip": "2001:db8::7"}],
        "ports": [{"port": 5432, "protocol": "TCP"}]}]}));
    cluster.start();
    let limit = Duration::from_secs(30);
    cluster.settle(limit).await;
    assert!(api.all::<EndpointSlice>().is_empty(), "no service");

    api.put::<Service>(json!({"metadata": metadata(), "spec": {"ports": [{"port": 5432}]}}));
    cluster.settle(limit).await;
    let mut slices = api.all::<EndpointSlice>();
    slices.sort_by_key(|s| s.address_type.clone());
    assert_eq!(slices.len(), 2, "one for each family");
    let slice = serde_json::to_value(&slices[0]).unwrap();
    assert_eq!(
        slice["metadata"]["labels"],
        json!({"team": "a", "kubernetes.io/service-name": "db",
               "endpointslice.kubernetes.io/managed-by": "endpointslicemirroring-controller.k8s.io"})
    );
    assert_eq!(
        slice["metadata"]["ownerReferences"][0]["uid"],
        json!(database.uid())
    );
    assert_eq!(
        slice["ports"],
        json!([{"name": "", "port": 5432, "protocol": "TCP"}])
    );
    assert_eq!(
        slice["endpoints"],
        json!([{"addresses": ["192.0.2.7"], "conditions": {"ready": true}}])
    );
    assert_eq!(ready(&api), ["192.0.2.7"]);

    api.change::<Endpoints>("default", "db", |e| {
        e["subsets"][0]["addresses"][0]["ip"] = json!("192.0.2.8")
    });
    cluster.settle(limit).await;
    assert_eq!(ready(&api), ["192.0.2.8"]);

    for (kind, key, value) in [
        ("labels", "endpointslice.kubernetes.io/skip-mirror", "true"),
        ("annotations", "control-plane.alpha.kubernetes.io/leader", "{}"),
    ] {
        api.change::<Endpoints>("default", "db", |e| e["metadata"][kind][key] = json!(value));
        cluster.settle(limit).await;
        assert!(api.all::<EndpointSlice>().is_empty(), "{key}");
        api.change::<Endpoints>("default", "db", |e| e["metadata"][kind] = json!({}));
        cluster.settle(limit).await;
        assert_eq!(ready(&api), ["192.0.2.8"]);
    }

    api.remove::<Endpoints>("default", "db", &DeleteOptions::default());
    cluster.settle(limit).await;
    assert!(api.all::<EndpointSlice>().is_empty());
    cluster.stop().await;
}

#[test]
fn an_invalid_stored_app_protocol_is_left_out_of_slices() {
    let service = service(|service| service["spec"]["ports"][0]["appProtocol"] = json!("HTTP 1.1"));
    let plan = planned(service, vec![pod("a", "10.0.0.1", 8080, true)], Vec::new());
    assert_eq!(plan.create[0].ports.as_ref().unwrap()[0].app_protocol, None);
}

const LIMIT: Duration = Duration::from_secs(10);

/// A cluster with a Service and one ready pod.
async fn serving(service: Value) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.node("n1", "8");
    cluster.api.put::<Service>(service);
    cluster.api.put::<Pod>(pod("a", "10.0.0.1", 8080, true));
    cluster.start();
    cluster.settle(LIMIT).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_terminating_service_follows_its_pods() {
    let cluster = serving(service(|s| s["metadata"]["finalizers"] = json!(["a/b"]))).await;
    cluster
        .api
        .remove::<Service>("default", "web", &DeleteOptions::default());
    cluster.settle(LIMIT).await;
    cluster
        .api
        .remove::<Pod>("default", "a", &DeleteOptions::default());
    cluster.settle(LIMIT).await;
    assert!(ready(&cluster.api).is_empty());
    assert!(json!(cluster.api.all::<Endpoints>())[0]["subsets"][0].is_null());
}

#[tokio::test(start_paused = true)]
async fn a_slice_without_an_owner_is_replaced() {
    let cluster = serving(service(|_| {})).await;
    let old = cluster.api.all::<EndpointSlice>().remove(0);
    cluster.api.change::<EndpointSlice>("default", old.name(), |s| {
        s["metadata"]["ownerReferences"] = json!([])
    });
    cluster.settle(LIMIT).await;
    assert_eq!(ready(&cluster.api), ["10.0.0.1"]);
}

#[tokio::test(start_paused = true)]
async fn headless_endpoints_omit_a_pod_without_the_named_port() {
    let cluster = serving(service(|s| {
        s["spec"]["clusterIP"] = json!("None");
        s["spec"]["ports"][0]["targetPort"] = json!("absent");
    }))
    .await;
    assert_eq!(cluster.api.all::<Endpoints>()[0].subsets, Some(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn endpoints_of_a_user_pass_on_their_annotations_and_go_with_the_service() {
    let cluster = serving(service(|s| s["spec"]["selector"] = json!({}))).await;
    let metadata = json!({"namespace": "default", "name": "web", "annotations": {"a": "b"}});
    cluster
        .api
        .put::<Endpoints>(json!({"metadata": metadata, "subsets": [{"addresses": [{"ip": "192.0.2.7"}]}]}));
    cluster.settle(LIMIT).await;
    assert_eq!(cluster.api.all::<EndpointSlice>()[0].annotations()["a"], "b");
    cluster
        .api
        .remove::<Service>("default", "web", &DeleteOptions::default());
    cluster.settle(LIMIT).await;
    assert!(cluster.api.all::<Endpoints>().is_empty());
}

#[test]
fn ready_endpoints_get_the_hints_of_the_traffic_distribution() {
    let zones = json!([{"name": "zone-1"}]);
    for (distribution, is_ready, expected) in [
        (Value::Null, true, Value::Null),
        (json!("PreferClose"), true, json!({"forZones": zones})),
        (json!("PreferSameZone"), true, json!({"forZones": zones})),
        (
            json!("PreferSameNode"),
            true,
            json!({"forZones": zones, "forNodes": [{"name": "n1"}]}),
        ),
        (json!("PreferSameNode"), false, Value::Null),
    ] {
        let service = service(|service| service["spec"]["trafficDistribution"] = distribution.clone());
        let plan = planned(service, vec![pod("a", "10.0.0.1", 8080, is_ready)], Vec::new());
        assert_eq!(
            json!(plan.create[0])["endpoints"][0]["hints"],
            expected,
            "{distribution}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_mode_auto_gives_hints_while_the_zones_have_enough_endpoints() {
    let cluster = serving(service(|s| {
        s["metadata"]["annotations"] = json!({"service.kubernetes.io/topology-mode": "Auto"});
        s["spec"]["trafficDistribution"] = json!("PreferSameZone");
    }))
    .await;
    let locate = |name: &str, zone: &str| {
        cluster.api.change::<Node>("", name, |node| {
            node["metadata"]["labels"]["topology.kubernetes.io/zone"] = json!(zone)
        });
    };
    let hints = async || {
        cluster.settle(LIMIT).await;
        let endpoints = cluster
            .api
            .all::<EndpointSlice>()
            .remove(0)
            .endpoints
            .into_iter()
            .flatten();
        json!(Vec::from_iter(
            endpoints.map(|one| json!(one.hints)["forZones"][0]["name"].clone())
        ))
    };
    cluster.node("n2", "8");
    locate("n1", "a");
    locate("n2", "b");
    assert_eq!(hints().await, json!([null]));
    cluster.api.put::<Pod>(pod("b", "10.0.0.2", 8080, true));
    assert_eq!(hints().await, json!(["a", "b"]));
    cluster.node("n3", "8");
    assert_eq!(hints().await, json!([null, null]));
}

#[tokio::test(start_paused = true)]
async fn endpoints_and_slices_describe_the_pods_and_ports_of_a_headless_service() {
    let cluster = serving(service(|s| {
        s["spec"]["clusterIP"] = json!("None");
        s["spec"]["ports"][0]["appProtocol"] = json!("kubernetes.io/h2c");
    }))
    .await;
    let ports =
        json!([{"name": "http", "port": 8080, "protocol": "TCP", "appProtocol": "kubernetes.io/h2c"}]);
    let endpoints = json!(cluster.api.all::<Endpoints>()[0]);
    assert_eq!(
        endpoints["metadata"]["labels"],
        json!({"team": "a", "service.kubernetes.io/headless": "", "endpoints.kubernetes.io/managed-by": "endpoint-controller"})
    );
    assert_eq!(endpoints["subsets"][0]["ports"], ports);
    let address = &endpoints["subsets"][0]["addresses"][0];
    assert_eq!(
        [
            &address["ip"],
            &address["hostname"],
            &address["nodeName"],
            &address["targetRef"]["name"]
        ],
        ["10.0.0.1", "a", "n1", "a"]
    );
    let slice = json!(cluster.api.all::<EndpointSlice>()[0]);
    assert_eq!(slice["ports"], ports);
    assert_eq!(slice["metadata"]["labels"]["service.kubernetes.io/headless"], "");
}

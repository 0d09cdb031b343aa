//! Tests that the diagnosis and the pages cost what the size of a broken cluster suggests. `growth.yaml` has
//! the cluster.

use std::{collections::HashMap, sync::Arc};

use kube::client::Body;
use serde_json::{Value, json};

use crate::{
    api::{Api, Resource},
    cache::Cache,
    object::Object as _,
    route::Route,
};

const SMALL: usize = 15;
const LARGE: usize = 10 * SMALL;
/// The large cluster may cost this many times as much as the small one. The margin is narrow, because the
/// cost of a whole diagnosis would hide a single join of `LARGE` by `LARGE` objects.
const MAX_GROWTH: u64 = 11;
/// The further cost that sorting and search trees may add to a cheap page.
const SORTING_ALLOWANCE: u64 = 25 * LARGE as u64;
const PLACEHOLDER: &str = "NNNN";

/// Each page, with a text that shows that it has reached the work in question. A sorted column is computed
/// for every row, and the overview runs the whole diagnosis.
const PAGES: [(&str, &str); 19] = [
    ("/?q=typo-0001", "set its selector to tier=frontend"),
    ("/?ns=a1&q=gone-0001", "name one that exists there: app-0000"),
    ("/map", "BlockedByPolicy"),
    ("/workloads?sort=-Autoscaler", "horizontalpodautoscalers"),
    ("/events?sort=Object", "Strange"),
    ("/search?q=app", "app-0001"),
    ("/helm", "release-0001"),
    ("/r", "NetworkPolicy"),
    ("/r/-/v1/pods?q=run&sort=Status", "run-0001"),
    ("/r/-/v1/nodes?sort=Pods", "down-0001"),
    ("/r/-/v1/persistentvolumeclaims?sort=-Usage", "1 B"),
    ("/r/-/v1/services?q=ready&sort=-Open", "No ready endpoints"),
    ("/r/networking.k8s.io/v1/ingresses?sort=-Open", "192.0.2.1:8080"),
    ("/r/networking.k8s.io/v1/networkpolicies", "app-0001"),
    ("/r/-/v1/nodes/-/up", "app-0001"),
    ("/r/-/v1/services/a1/everything", "Unschedulable"),
    ("/r/batch/v1/cronjobs/a1/run", "from cluster DNS"),
    ("/r/batch/v1/cronjobs/a1/run?tab=events", "No events"),
    ("/r/gateway.networking.k8s.io/v1/gateways/a1/edge", "NotAttached"),
];

/// Repeats each outermost item of a list that has the placeholder.
fn grow(value: &mut Value, size: usize) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(|field| grow(field, size)),
        Value::Array(items) => {
            for item in std::mem::take(items) {
                let text = item.to_string();
                let copies = if text.contains(PLACEHOLDER) { size } else { 1 };
                let copy = |number| {
                    text.replace(PLACEHOLDER, &format!("{number:04}"))
                        .parse::<Value>()
                };
                items.extend((0..copies).map(|number| copy(number).unwrap()));
            }
        }
        _ => {}
    }
}

/// Returns the server's responses by path.
fn responses(size: usize) -> HashMap<String, String> {
    let mut cluster: Value = serde_saphyr::from_str(include_str!("growth.yaml")).unwrap();
    grow(&mut cluster, size);
    let mut documents = HashMap::<String, Value>::new();
    let mut lists = HashMap::<String, HashMap<&str, Vec<Value>>>::new();
    let mut append = |path: String, field, items: &[Value]| {
        let list = lists.entry(path).or_default().entry(field).or_default();
        list.extend_from_slice(items);
    };
    for (key, mut value) in std::mem::take(cluster.as_object_mut().unwrap()) {
        let [api_version, kind, plural, scope] = Vec::from_iter(key.split(' '))[..] else {
            documents.insert(key.clone(), value);
            continue;
        };
        let resource = Resource::new(api_version, plural);
        let is_namespaced = scope == "Namespaced";
        let verbs = ["list", "watch"];
        let entry =
            json!({"resource": plural, "responseKind": {"kind": kind}, "scope": scope, "verbs": verbs});
        let version = json!({"version": resource.version, "resources": [entry]});
        let group = json!({"metadata": {"name": resource.group}, "versions": [version]});
        let root = if resource.group.is_empty() {
            "/api"
        } else {
            "/apis"
        };
        append(root.into(), "items", &[group]);
        append(
            root.into(),
            "groups",
            &[json!({"preferredVersion": {"groupVersion": api_version}})],
        );
        let entry = json!({"name": plural, "kind": kind, "namespaced": is_namespaced, "verbs": verbs});
        append(resource.discovery(), "resources", &[entry]);
        let objects = value.as_array_mut().unwrap();
        for object in objects.iter_mut() {
            let uid = format!("{kind}-{}", object.name());
            let metadata = object["metadata"].as_object_mut().unwrap();
            metadata.entry("uid").or_insert(uid.into());
            if is_namespaced {
                metadata.entry("namespace").or_insert("a1".into());
            }
        }
        append(resource.collection(""), "items", objects);
        objects.retain(|object| object.namespace() == "a1");
        append(resource.collection("a1"), "items", objects);
    }
    documents.extend(lists.into_iter().map(|(path, list)| (path, json!(list))));
    documents
        .into_iter()
        .map(|(path, document)| (path, document.to_string()))
        .collect()
}

/// Returns a cache of a server that has these responses, and whose watches stay silent.
fn cache(responses: Arc<HashMap<String, String>>) -> Cache {
    let server = tower::service_fn(move |request: http::Request<Body>| {
        let is_watch = request
            .uri()
            .query()
            .is_some_and(|query| query.contains("watch=true"));
        let (status, body) = match responses.get(request.uri().path()) {
            Some(body) => (200, body.clone()),
            None => (404, json!({"status": "Failure", "code": 404}).to_string()),
        };
        async move {
            if is_watch {
                std::future::pending::<()>().await;
            }
            http::Response::builder()
                .status(status)
                .body(Body::from(body.into_bytes()))
        }
    });
    let api = Api::new(kube::Client::new(server, "default"));
    Cache::new(skiff_diagnosis::cache::Cache::new(api), None)
}

/// Renders a page until it is complete. Returns its HTML, and the most allocated bytes and comparisons of one
/// rendering, which include those for the indexes.
fn open(responses: &Arc<HashMap<String, String>>, url: &str) -> (String, [u64; 2]) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    runtime.unwrap().block_on(async {
        let cache = cache(responses.clone());
        let route = Route::parse(url);
        let mut changes = cache.cluster.changes();
        let mut most = [0, 0];
        loop {
            let (page, counts) = skiff_counters::count(|| super::render(&cache, "test", &route));
            most = [most[0].max(counts.bytes), most[1].max(counts.comparisons)];
            if !page.is_loading {
                return (page.html, most);
            }
            changes.changed().await.unwrap();
        }
    })
}

#[test]
fn no_page_grows_faster_than_a_broken_cluster() {
    let clusters = [SMALL, LARGE].map(|size| Arc::new(responses(size)));
    let mut faults = Vec::new();
    for (url, expected) in PAGES {
        let [(html, small), (_, large)] = clusters.each_ref().map(|cluster| open(cluster, url));
        println!("{url}: bytes and comparisons grow from {small:?} to {large:?}");
        if !html.contains(expected) {
            faults.push(format!("{url} lacks {expected:?}"));
        }
        if large
            .into_iter()
            .zip(small)
            .any(|(large, small)| large > small * MAX_GROWTH + SORTING_ALLOWANCE)
        {
            faults.push(format!("{url} grows too fast"));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

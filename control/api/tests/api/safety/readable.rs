//! Property: whatever any write path stores can be read by the server and by typed clients, and can be
//! deleted.

use std::collections::BTreeSet;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::SendRequest;
use k8s_openapi::api::{apps::v1 as apps, core::v1 as core, policy::v1 as policy, rbac::v1 as rbac};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::cluster;
use crate::support::Cluster;

const SEED: u64 = 20;
const CASES_PER_PATH: u64 = 12;
const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const MERGE: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";
const APPLY: &str = "application/apply-patch+yaml";

/// Kind, method, sub-resource and media type.
type WritePath = (&'static str, &'static str, &'static str, &'static str);

const PATHS: &[WritePath] = &[
    ("ControllerRevision", "POST", "", JSON),
    ("ControllerRevision", "POST", "", YAML),
    ("ControllerRevision", "POST", "", PROTOBUF),
    ("Role", "POST", "", PROTOBUF),
    ("Role", "PUT", "", JSON),
    ("Role", "PUT", "", YAML),
    ("Role", "PUT", "", PROTOBUF),
    ("Pod", "PATCH", "", MERGE),
    ("Pod", "PATCH", "", STRATEGIC),
    ("Pod", "PATCH", "", JSON_PATCH),
    ("Deployment", "PATCH", "", APPLY),
    ("Pod", "PUT", "/status", JSON),
    ("Pod", "PATCH", "/status", APPLY),
    ("PodDisruptionBudget", "PUT", "/status", JSON),
    ("PodDisruptionBudget", "PATCH", "/status", JSON_PATCH),
    ("Pod", "PATCH", "/ephemeralcontainers", STRATEGIC),
    ("Pod", "PUT", "/resize", JSON),
    ("Deployment", "PATCH", "/scale", MERGE),
    ("Namespace", "PUT", "/finalize", JSON),
    ("Pod", "POST", "/binding", JSON),
    ("Pod", "POST", "/eviction", JSON),
];

/// Parses JSON as a client with the object's type does.
type TypedParser = fn(&[u8]) -> serde_json::Result<()>;

/// A valid object of a kind with a finalizer, its plural, and its typed client.
fn sample(kind: &str, name: &str) -> (Value, &'static str, TypedParser) {
    fn typed<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<()> {
        serde_json::from_slice::<T>(json).map(drop)
    }
    let pod = json!({"containers": [{"name": "c", "image": "i"}]});
    let labels = json!({"a": "b"});
    let deployment = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}});
    let (mut object, plural, typed): (_, _, fn(&[u8]) -> _) = match kind {
        "ControllerRevision" => (
            json!({"apiVersion": "apps/v1", "revision": 1, "data": {}}),
            "controllerrevisions",
            typed::<apps::ControllerRevision>,
        ),
        "Deployment" => (
            json!({"apiVersion": "apps/v1", "spec": deployment}),
            "deployments",
            typed::<apps::Deployment>,
        ),
        "Role" => (
            json!({"apiVersion": "rbac.authorization.k8s.io/v1"}),
            "roles",
            typed::<rbac::Role>,
        ),
        "PodDisruptionBudget" => (
            json!({"apiVersion": "policy/v1", "spec": {}}),
            "poddisruptionbudgets",
            typed::<policy::PodDisruptionBudget>,
        ),
        "Namespace" => (
            json!({"apiVersion": "v1"}),
            "namespaces",
            typed::<core::Namespace>,
        ),
        _ => (
            json!({"apiVersion": "v1", "spec": pod}),
            "pods",
            typed::<core::Pod>,
        ),
    };
    object["kind"] = json!(kind);
    object["metadata"] = json!({"name": name, "finalizers": ["example.com/hold"]});
    (object, plural, typed)
}

/// Adds something at the edge of what can be read. The first case of a path adds a harmless label.
fn spoil(object: &mut Value, case: u64, rng: &mut StdRng) {
    let depth = rng.random_range(116..=126);
    let lists = rng.random_bool(0.5);
    let nested = |lists: bool| {
        (0..depth).fold(json!({}), |below, _| {
            if lists {
                json!([below])
            } else {
                json!({"f:a": below})
            }
        })
    };
    let times = [
        "-000001-01-01T00:00:00Z",
        "0000-01-01T00:00:00+01:00",
        "9999-12-30T00:00:00Z",
    ];
    let time = times[rng.random_range(0..times.len())];
    let entry = |fields, time| json!([{"manager": "m", "operation": "Apply", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": fields, "time": time}]);
    object["metadata"]["labels"] = json!({"case": case.to_string()});
    match case % 6 {
        0 if case == 0 => {}
        0 | 1 if object.get("data").is_some() => object["data"] = nested(lists),
        0..=2 => object["metadata"]["managedFields"] = entry(nested(false), times[2]),
        3 => {
            object["metadata"]["managedFields"] = entry(json!({"f:a": {}}), time);
            object["status"] = json!({"conditions": [{"type": "A", "status": "True", "reason": "A", "lastTransitionTime": time}]});
        }
        4 => object["status"] = json!({"disruptedPods": {"p": null}, "conditions": [null]}),
        _ => {
            let reserved = json!({"$serde_json::private::RawValue": "x"});
            object["data"] = reserved.clone();
            object["metadata"]["managedFields"] = entry(reserved, times[2]);
        }
    }
}

/// The metadata of an object, and the fields of a ControllerRevision, in protobuf.
fn protobuf(object: &Value) -> Vec<u8> {
    fn field(number: usize, bytes: impl AsRef<[u8]>) -> Vec<u8> {
        let mut out = Vec::new();
        for mut value in [(number << 3) | 2, bytes.as_ref().len()] {
            while value >= 0x80 {
                out.push(value as u8 | 0x80);
                value >>= 7;
            }
            out.push(value as u8);
        }
        [&out[..], bytes.as_ref()].concat()
    }
    let metadata = &object["metadata"];
    let mut head = [
        field(1, metadata["name"].as_str().unwrap()),
        field(14, "example.com/hold"),
    ]
    .concat();
    if let Some(fields) = metadata.pointer("/managedFields/0/fieldsV1") {
        head.extend(field(
            17,
            [
                field(1, "m"),
                field(2, "Apply"),
                field(7, field(1, fields.to_string())),
            ]
            .concat(),
        ));
    }
    let mut raw = field(1, head);
    if object["kind"] == "ControllerRevision" {
        raw.extend(field(2, field(1, object["data"].to_string())));
    }
    [b"k8s\0".to_vec(), field(2, raw)].concat()
}

fn body((_, _, subresource, media): WritePath, mut object: Value, grace: i64) -> Vec<u8> {
    let metadata = object["metadata"].clone();
    match subresource {
        "/binding" => object = json!({"metadata": metadata, "target": {"name": "n"}}),
        "/eviction" => object = json!({"metadata": metadata, "deleteOptions": {"gracePeriodSeconds": grace}}),
        "/scale" => object = json!({"metadata": metadata, "spec": {"replicas": grace}}),
        "/ephemeralcontainers" => {
            object["spec"] = json!({"ephemeralContainers": [{"name": "e", "image": "i"}]})
        }
        // The rest of a pod's spec has been completed by admission.
        "" if object["kind"] == "Pod" => object["spec"] = json!({}),
        _ => {}
    }
    if media == JSON_PATCH {
        let paths = ["/metadata/labels", "/metadata/managedFields", "/status"].into_iter();
        object = paths
            .filter_map(|path| Some(json!({"op": "add", "path": path, "value": object.pointer(path)?})))
            .collect();
    }
    if media == PROTOBUF {
        protobuf(&object)
    } else {
        object.to_string().into()
    }
}

struct Connection(SendRequest<Full<Bytes>>);

impl Connection {
    /// Fails on an unexpected 5xx, and on a response that does not parse.
    async fn send(
        &mut self,
        method: &str,
        path: &str,
        media: &str,
        body: impl Into<Bytes>,
    ) -> anyhow::Result<(u16, Value)> {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("{path}?fieldManager=test"));
        let request = request
            .header("content-type", media)
            .body(Full::new(body.into()))?;
        self.0.ready().await?;
        let (head, body) = self.0.send_request(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        let answer: Value = serde_json::from_slice(&body)?;
        // As in Kubernetes, an apply that does not fit the schema gets 500.
        let is_misfit = [
            "failed to create typed patch object",
            "failed to convert new object",
        ]
        .iter()
        .any(|start| skiff_formats::json::text(&answer, "message").starts_with(start));
        anyhow::ensure!(
            head.status.as_u16() < 500 || is_misfit,
            "{method} {path}: {body:?}"
        );
        Ok((head.status.as_u16(), answer))
    }
}

/// Runs one case: the write, a delete, and the removal of the finalizer. Returns the response to the write.
async fn run_case(
    cluster: &Cluster,
    api: &mut Connection,
    index: usize,
    case: u64,
) -> anyhow::Result<(u16, Value)> {
    let path @ (kind, method, subresource, media) = PATHS[index];
    let mut rng = StdRng::seed_from_u64(SEED + 1000 * index as u64 + case);
    let name = format!("o{index}-{case}");
    let (mut object, plural, typed) = sample(kind, &name);
    let version = object["apiVersion"].as_str().unwrap().to_owned();
    let (group, root) = version
        .split_once('/')
        .map_or(("", "api"), |(group, _)| (group, "apis"));
    let (namespace, scope) = if kind == "Namespace" {
        ("", "")
    } else {
        ("default", "/namespaces/default")
    };
    let collection = format!("/{root}/{version}{scope}/{plural}");
    let own = format!("{collection}/{name}");
    let key = skiff_store::key::object(group, plural, namespace, &name);
    // The bytes in the store, not what the server makes of them.
    let check = || {
        let Some(entry) = cluster.store.get(&key) else {
            return anyhow::Ok(false);
        };
        typed(&entry.value)?;
        let event = [&b"{\"object\":{\"rows\":[{\"object\":"[..], &entry.value, b"}]}}"].concat();
        serde_json::from_slice::<Value>(&event)?;
        Ok(true)
    };

    let creates = method == "POST" && subresource.is_empty();
    if !creates {
        let (code, created) = api.send("POST", &collection, JSON, object.to_string()).await?;
        anyhow::ensure!(code == 201, "{created}");
        if method == "PUT" {
            object["metadata"]["resourceVersion"] = created["metadata"]["resourceVersion"].clone();
        }
        if method == "PUT" && kind == "Pod" {
            object["spec"] = created["spec"].clone();
        }
    }
    spoil(&mut object, case, &mut rng);
    let grace = [1, -1, i64::MAX, 1 << 40][if case == 0 { 0 } else { rng.random_range(0..4) }];
    let target = if creates {
        collection
    } else {
        format!("{own}{subresource}")
    };
    let response = api
        .send(method, &target, media, body(path, object, grace))
        .await?;
    if !check()? {
        return Ok(response);
    }
    let steps = [
        ("GET", JSON, json!({})),
        ("DELETE", JSON, json!({"gracePeriodSeconds": grace})),
        ("DELETE", JSON, json!({"gracePeriodSeconds": 0})),
        ("PATCH", MERGE, json!({"metadata": {"finalizers": null}})),
    ];
    for (method, media, body) in steps {
        let body = if method == "GET" {
            String::new()
        } else {
            body.to_string()
        };
        let (code, answer) = api.send(method, &own, media, body).await?;
        anyhow::ensure!(code == 200, "{method}: {answer}");
        check()?;
    }
    // A namespace waits for its controller.
    anyhow::ensure!(!check()? || kind == "Namespace", "it is still there");
    Ok(response)
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_is_stored_can_be_read_and_deleted() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let run_path = async |index: usize| {
        let mut api = Connection(admin.connect().await?);
        let mut guarded = false;
        for case in 0..CASES_PER_PATH {
            let context = format!("seed {SEED}, {:?}, case {case}", PATHS[index]);
            let ran = run_case(&cluster, &mut api, index, case).await;
            let (code, response) = ran.map_err(|error| error.context(context.clone()))?;
            assert!(
                case > 0 || code < 300,
                "{context}: the harmless write is refused: {response}"
            );
            guarded |= code == 422
                && response["message"]
                    .as_str()
                    .unwrap()
                    .contains("could not read it back");
        }
        anyhow::Ok(guarded.then_some(PATHS[index].3))
    };
    let guarded = futures::future::try_join_all((0..PATHS.len()).map(run_path)).await?;
    // The cases get past the parsers and validation, to the check in front of the store.
    let guarded: BTreeSet<_> = guarded.into_iter().flatten().collect();
    assert!(
        [JSON, PROTOBUF, MERGE, STRATEGIC, JSON_PATCH]
            .iter()
            .all(|media| guarded.contains(media)),
        "{guarded:?}"
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_object_that_fits_can_be_deleted() -> anyhow::Result<()> {
    const LIMIT: usize = 32 << 10;
    let cluster = Cluster::start_with(|store| store.max_txn_bytes = LIMIT).await?;
    let admin = cluster.admin()?;
    // The deletion of a service is larger than its update, by the records that it releases.
    let services = format!("{}/services", super::DEFAULT);
    super::create(
        &admin,
        &services,
        json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}}),
    )
    .await?;
    let service = format!("{services}/s");
    let mut fits = 0;
    let mut too_large = LIMIT;
    while too_large - fits > 1 {
        let size = fits.midpoint(too_large);
        let patch = json!({"metadata": {"annotations": {"a": "x".repeat(size)}}});
        match admin.patch(&service, super::MERGE, &patch).await?.code {
            200 => fits = size,
            413 => too_large = size,
            code => anyhow::bail!("{code}"),
        }
    }
    assert_eq!(admin.delete(&service, &json!({})).await?.code, 200);
    assert_eq!(admin.get(&service).await?.code, 404);
    cluster.stop().await;
    Ok(())
}

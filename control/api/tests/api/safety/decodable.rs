//! Property: whatever the API stores or serves decodes into the types of the controllers and the agent.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::{Resource as _, api::*, kube_aggregator::pkg::apis::apiregistration};
use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::{Value, json};
use skiff_formats::json::{list, text};
use skiff_resources::Resource;

use super::{DEFAULT, MERGE, cluster, create};
use crate::{
    in_process::start_controllers,
    support::{Client, eventually},
};

const SEED: u64 = 65;
/// The number of writes to each kind, and again to its status.
const WRITES: usize = 10;
const SAMPLES: &str = include_str!("../../../../resources/src/tests/samples.json");

type Decoder = fn(&str) -> serde_json::Result<()>;

/// The controllers have a type of their own for a CustomResourceDefinition.
mod apiextensions {
    pub use skiff_controllers as v1;
}

macro_rules! decoders {
    ($($group:ident :: $version:ident :: {$($kind:ident)*})*) => {
        &[$($((
            $group::$version::$kind::API_VERSION,
            $group::$version::$kind::KIND,
            |json| skiff_formats::decode::from_str::<$group::$version::$kind>(json).map(drop),
        ),)*)*]
    };
}

const DECODERS: &[(&str, &str, Decoder)] = decoders! {
    admissionregistration::v1::{MutatingAdmissionPolicy MutatingAdmissionPolicyBinding MutatingWebhookConfiguration
        ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding ValidatingWebhookConfiguration}
    apiextensions::v1::{Definition}
    apiregistration::v1::{APIService}
    apps::v1::{ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet}
    autoscaling::v1::{HorizontalPodAutoscaler}
    autoscaling::v2::{HorizontalPodAutoscaler}
    batch::v1::{CronJob Job}
    certificates::v1::{CertificateSigningRequest ClusterTrustBundle PodCertificateRequest}
    coordination::v1::{Lease}
    core::v1::{ConfigMap Endpoints Event LimitRange Namespace Node PersistentVolume PersistentVolumeClaim Pod PodTemplate
        ReplicationController ResourceQuota Secret Service ServiceAccount}
    discovery::v1::{EndpointSlice}
    events::v1::{Event}
    flowcontrol::v1::{FlowSchema PriorityLevelConfiguration}
    networking::v1::{IPAddress Ingress IngressClass NetworkPolicy ServiceCIDR}
    node::v1::{RuntimeClass}
    policy::v1::{PodDisruptionBudget}
    rbac::v1::{ClusterRole ClusterRoleBinding Role RoleBinding}
    resource::v1::{DeviceClass DeviceTaintRule ResourceClaim ResourceClaimTemplate ResourceSlice}
    scheduling::v1::{PriorityClass}
    storage::v1::{CSIDriver CSINode CSIStorageCapacity StorageClass VolumeAttachment VolumeAttributesClass}
    storagemigration::v1::{StorageVersionMigration}
};

fn decoder(object: &Value) -> Option<Decoder> {
    let wanted = (text(object, "apiVersion"), text(object, "kind"));
    let found = DECODERS
        .iter()
        .find(|(version, kind, _)| (*version, *kind) == wanted);
    found.map(|(_, _, decode)| *decode)
}

/// Fails if an answer of the API is an object of a stored built-in kind that does not decode. Returns whether
/// it is such an object.
pub fn ensure_decodable(answer: &[u8]) -> Result<bool> {
    let object: Value = serde_json::from_slice(answer).unwrap_or_default();
    let Some(decode) = decoder(&object) else {
        return Ok(false);
    };
    decode(std::str::from_utf8(answer)?).with_context(|| object.to_string())?;
    Ok(true)
}

/// Generates objects from the server's OpenAPI definitions.
struct Generator(Value);

impl Generator {
    async fn new(admin: &Client) -> Result<Self> {
        Ok(Self(admin.get("/openapi/v2").await?.json()["definitions"].take()))
    }

    /// Returns the name of the definition that a schema refers to, or nothing, and the schema without that
    /// reference.
    fn resolve<'a>(&'a self, schema: &'a Value) -> (&'a str, &'a Value) {
        match schema["$ref"].as_str().and_then(|path| path.rsplit('/').next()) {
            Some(name) => (name, &self.0[name]),
            None => ("", schema),
        }
    }

    /// Returns the values at the edges of a type. The first is an ordinary one, with the fields that the
    /// schema requires.
    fn edges(&self, schema: &Value) -> Vec<Value> {
        let (name, schema) = self.resolve(schema);
        let values = match (
            name.rsplit('.').next().unwrap_or(name),
            text(schema, "type"),
            text(schema, "format"),
        ) {
            ("Time" | "MicroTime", ..) => json!([
                "2020-01-02T03:04:05.000006Z",
                "0001-01-01T00:00:00.000000Z",
                "9999-12-30T00:00:00.000000Z",
                "9999-12-31T23:59:59.000000Z",
                "2016-12-31T23:59:60.000000+23:00",
                ""
            ]),
            ("Quantity", ..) => json!(["1", 0.5, u64::MAX, "-100Ei", "1e300", ""]),
            ("IntOrString", ..) => json!([1, i32::MIN, 1_u64 << 31, "", "1%"]),
            (_, "string", "byte") => json!(["aGk=", "", "aGl=", "aG\nk=", [1]]),
            (_, "string", _) => json!(["A", "", "\u{0}\"\\é"]),
            (_, "integer" | "number", _) => json!([1, 0, i32::MIN, 1_u64 << 31, i64::MAX, u64::MAX, 1.0]),
            (_, "boolean", _) => json!([true, false]),
            (_, "array", _) => json!([[], [null]]),
            _ => json!([self.required(schema), {}, {"a": null}, [], true]),
        };
        list(&values, "").iter().cloned().chain([Value::Null]).collect()
    }

    fn required(&self, schema: &Value) -> Value {
        let names = list(schema, "required").iter().filter_map(Value::as_str);
        let ordinary = |name| match (name, self.edges(&schema["properties"][name]).swap_remove(0)) {
            ("status", Value::String(_)) => json!("True"),
            (_, value) => value,
        };
        names.map(|name| (name, ordinary(name))).collect()
    }

    /// Returns values of a type that each have one field at an edge, or lack it. The fields of a definition
    /// are visited once.
    fn variants<'a>(&'a self, schema: &'a Value, seen: &mut BTreeSet<&'a str>) -> Vec<Value> {
        let mut all = self.edges(schema);
        let (name, schema) = self.resolve(schema);
        if let Some(items) = schema.get("items") {
            all.extend(self.variants(items, seen).into_iter().map(|item| json!([item])));
        } else if let Some(values) = schema.get("additionalProperties") {
            all.extend(
                self.variants(values, seen)
                    .into_iter()
                    .map(|value| json!({"a": value})),
            );
        } else if seen.insert(name) {
            let ordinary = self.required(schema);
            for (field, schema) in schema["properties"].as_object().into_iter().flatten() {
                let mut object = ordinary.clone();
                for value in self.variants(schema, seen) {
                    object[field] = value;
                    all.push(object.clone());
                }
                skiff_formats::json::remove(&mut object, field);
                all.push(object);
            }
        }
        all
    }

    /// Returns the variants of a sample's kind as pairs of a top-level field and its value.
    fn changes(&self, sample: &Value) -> Vec<(&str, Value)> {
        let (group, version) = text(sample, "apiVersion").rsplit_once('/').unwrap_or(("", "v1"));
        let kind = json!([{"group": group, "version": version, "kind": sample["kind"]}]);
        let mut definitions = self.0.as_object().expect("definitions").values();
        let root = definitions.find(|one| one["x-kubernetes-group-version-kind"] == kind);
        let fields = root.expect("a definition")["properties"]
            .as_object()
            .expect("fields");
        let mut changes = Vec::new();
        for (field, schema) in fields
            .iter()
            .filter(|(field, _)| !["apiVersion", "kind"].contains(&field.as_str()))
        {
            let variants = self.variants(schema, &mut BTreeSet::new());
            changes.extend(variants.into_iter().map(|value| (field.as_str(), value)));
        }
        changes
    }
}

fn samples() -> Vec<(&'static Resource, Value)> {
    let samples: Vec<Value> = serde_json::from_str(SAMPLES).expect("JSON");
    let row = |sample: &Value| skiff_resources::find_kind(text(sample, "apiVersion"), text(sample, "kind"));
    samples
        .into_iter()
        .map(|sample| (row(&sample).expect("a row"), sample))
        .collect()
}

#[test]
fn every_stored_kind_has_a_sample_and_a_decoder() {
    let samples = samples();
    for row in skiff_resources::table()
        .iter()
        .filter(|row| row.verbs.contains(&"watch"))
    {
        let sample = samples.iter().find(|(of, _)| std::ptr::eq(*of, &**row));
        assert!(
            sample.is_some_and(|(_, sample)| decoder(sample).is_some()),
            "{}",
            row.kind
        );
    }
}

/// This test skips validation, because that differs between releases. The server serves whatever passes
/// `verify`.
#[tokio::test(flavor = "multi_thread")]
async fn whatever_any_release_may_have_stored_decodes() -> Result<()> {
    let (cluster, admin) = cluster().await?;
    let generator = Generator::new(&admin).await?;
    let mut served = 0;
    let mut checked = BTreeSet::new();
    let mut failures = Vec::new();
    for (row, sample) in samples() {
        let ty = row.schema.ty();
        let decode = decoder(&sample).expect("a decoder");
        for (field, value) in generator.changes(&sample) {
            // All kinds have the same metadata.
            if field == "metadata" && !checked.insert(value.to_string()) {
                continue;
            }
            let mut object = json!({field: value});
            // Every release that stores definitions drops the nulls that a client sends.
            if row.kind == "CustomResourceDefinition" {
                let ty = ty.expect("a built-in type");
                if skiff_schema::prune(&mut object, ty).is_err() {
                    continue;
                }
                skiff_schema::canonicalize(&mut object, ty);
            }
            let object = object.to_string();
            if skiff_schema::verify(object.as_bytes(), ty).is_ok() {
                failures.extend(
                    decode(&object)
                        .err()
                        .map(|error| format!("{} {object}: {error}", row.kind)),
                );
                served += 1;
            }
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    ensure!(served > 10_000, "{served}");
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_a_write_stores_decodes() -> Result<()> {
    let (cluster, admin) = cluster().await?;
    let generator = Generator::new(&admin).await?;
    let mut rng = StdRng::seed_from_u64(SEED);
    let mut accepted = 0;
    for (row, sample) in samples() {
        let root = if row.group.is_empty() { "api" } else { "apis" };
        let scope = if row.namespaced { "/namespaces/default" } else { "" };
        let collection = format!("/{root}/{}{scope}/{}", text(&sample, "apiVersion"), row.plural);
        // A few samples need other objects to be admitted.
        if admin.post(&collection, &sample).await?.code != 201 {
            continue;
        }
        let path = format!("{collection}/{}", text(&sample, "metadata.name"));
        let mut changes = generator.changes(&sample);
        changes.shuffle(&mut rng);
        changes.retain(|(field, _)| *field != "metadata");
        let (of_status, of_rest): (Vec<_>, Vec<_>) =
            changes.into_iter().partition(|(field, _)| *field == "status");
        for (part, changes) in [("", of_rest), ("/status", of_status)] {
            for (field, value) in changes.into_iter().take(WRITES) {
                let answer = admin
                    .patch(&format!("{path}{part}"), MERGE, &json!({field: value}))
                    .await?;
                accepted += usize::from(ensure_decodable(&answer.body).context(format!("seed {SEED}"))?);
            }
        }
        ensure!(ensure_decodable(&admin.get(&path).await?.body)?, "{path}");
        admin.delete(&path, &json!({})).await?;
    }
    ensure!(accepted > 200, "{accepted}");
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn controllers_follow_a_service_whose_condition_has_no_time() -> Result<()> {
    let (cluster, admin) = cluster().await?;
    let service =
        json!({"metadata": {"name": "odd"}, "spec": {"selector": {"a": "b"}, "ports": [{"port": 80}]}});
    create(&admin, &format!("{DEFAULT}/services"), service).await?;
    let status =
        json!({"status": {"conditions": [{"type": "A", "status": "True", "reason": "B", "message": "c"}]}});
    let stored = admin
        .patch(&format!("{DEFAULT}/services/odd/status"), MERGE, &status)
        .await?
        .json();
    // Kubernetes also answers with a null `lastTransitionTime`.
    assert_eq!(
        stored["status"]["conditions"][0].get("lastTransitionTime"),
        Some(&Value::Null)
    );
    let _controllers = start_controllers(&cluster);
    let endpoints = format!("{DEFAULT}/endpoints/odd");
    eventually("it has Endpoints", async || {
        Ok(admin.get(&endpoints).await?.code == 200)
    })
    .await?;
    cluster.stop().await;
    Ok(())
}

//! The operations that Kubernetes' conformance tests try on each kind, here on a sample of every stored kind.

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use skiff_resources::Resource;

use super::{MERGE, cluster, create, definition, establish, version};
use crate::support::{Answer, Client, Cluster, Frames};

const SAMPLES: &str = include_str!("../../../../resources/src/tests/samples.json");
const SELECTOR: &str = "labelSelector=suite%3Dlifecycle";

fn accepted(answer: Answer) -> anyhow::Result<Value> {
    ensure!(answer.code == 200, "{:?}", answer.body);
    Ok(answer.json())
}

/// A patch of each type that sets the annotation `step` to the name of that type.
fn patches(object: &Value) -> [(&'static str, Value); 4] {
    let step = |kind: &'static str| {
        let metadata = json!({"name": object["metadata"]["name"], "annotations": {"step": kind}});
        (
            kind,
            json!({"apiVersion": object["apiVersion"], "kind": object["kind"], "metadata": metadata}),
        )
    };
    let operations =
        json!([{"op": "replace", "path": "/metadata/annotations/step", "value": "json-patch+json"}]);
    [
        step(MERGE),
        step("strategic-merge-patch+json"),
        ("json-patch+json", operations),
        step("apply-patch+yaml"),
    ]
}

async fn run(admin: &Client, row: &Resource, mut sample: Value) -> anyhow::Result<()> {
    let root = if row.group.is_empty() { "api" } else { "apis" };
    let base = format!("/{root}/{}", sample["apiVersion"].as_str().unwrap());
    let discovered = admin.get(&base).await?.json()["resources"].clone();
    let is_discovered = |name: &str| {
        discovered
            .as_array()
            .unwrap()
            .iter()
            .any(|listed| listed["name"] == name)
    };
    ensure!(is_discovered(&row.plural), "not in discovery");

    let scope = if row.namespaced { "/namespaces/default" } else { "" };
    let everywhere = format!("{base}/{}?{SELECTOR}", row.plural);
    let collection = format!("{base}{scope}/{}", row.plural);
    let name = sample["metadata"]["name"].as_str().unwrap().to_owned();
    let path = format!("{collection}/{name}");
    sample["metadata"] = json!({"name": name, "labels": {"suite": "lifecycle"}});
    let mut events = Frames::open(admin, &format!("{everywhere}&watch=true")).await?;
    let mut expect = async |kind: &str| {
        let event = events.next().await?.context("the watch ended")?;
        ensure!(
            event["type"] == kind && event["object"]["metadata"]["name"] == name,
            "{event}"
        );
        Ok(())
    };

    let mut object = create(admin, &format!("{collection}?fieldValidation=Strict"), sample).await?;
    expect("ADDED").await?;
    if row.kind == "APIService" {
        // The server itself writes its condition.
        expect("MODIFIED").await?;
        object = accepted(admin.get(&path).await?)?;
    }
    ensure!(
        accepted(admin.get(&path).await?)? == object,
        "get differs from create"
    );
    let listed = accepted(admin.get(&everywhere).await?)?;
    ensure!(listed["items"].as_array().map(Vec::len) == Some(1), "{listed}");

    object["metadata"]["annotations"]["step"] = "update".into();
    object = accepted(admin.put(&path, &object).await?)?;
    expect("MODIFIED").await?;
    for (kind, patch) in patches(&object) {
        let force = if kind == "apply-patch+yaml" {
            "&force=true"
        } else {
            ""
        };
        let target = format!("{path}?fieldManager=test&fieldValidation=Strict{force}");
        object = accepted(admin.patch(&target, kind, &patch).await?).context(kind)?;
        ensure!(object["metadata"]["annotations"]["step"] == kind, "{object}");
        expect("MODIFIED").await?;
    }
    if is_discovered(&format!("{}/status", row.plural)) {
        let status = format!("{path}/status");
        ensure!(accepted(admin.get(&status).await?)? == object, "status differs");
        accepted(admin.put(&status, &object).await?).context("update status")?;
        accepted(admin.patch(&status, MERGE, &json!({"status": {}})).await?).context("patch status")?;
    }

    let has_collection = row.verbs.contains(&"deletecollection");
    let target = if has_collection {
        format!("{collection}?{SELECTOR}")
    } else {
        path.clone()
    };
    accepted(
        admin
            .delete(&target, &json!({"propagationPolicy": "Background"}))
            .await?,
    )?;
    let left = admin.get(&path).await?;
    if left.code == 404 {
        return Ok(());
    }
    // No controller runs that would remove the finalizers.
    ensure!(
        left.json()["metadata"]["deletionTimestamp"].is_string(),
        "not deleted"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_stored_kind_supports_every_operation() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let mut failures = Vec::new();
    let account = json!({"metadata": {"name": "runner"}});
    create(&admin, "/api/v1/namespaces/default/serviceaccounts", account).await?;
    for mut sample in serde_json::from_str::<Vec<Value>>(SAMPLES)? {
        if sample["kind"] == "Pod" {
            sample["spec"]["serviceAccountName"] = "runner".into();
        }
        let [version, kind] = ["apiVersion", "kind"].map(|field| sample[field].as_str().unwrap().to_owned());
        let row = skiff_resources::find_kind(&version, &kind).unwrap();
        if let Err(error) = run(&admin, row, sample).await {
            failures.push(format!("{version} {kind}: {error:#}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strict_apply_names_the_unknown_or_duplicate_field_of_a_custom_resource() -> anyhow::Result<()> {
    let (_cluster, admin, _controllers) = cluster().await?;
    let embedded = json!({"type": "object", "x-kubernetes-embedded-resource": true, "properties": {"spec": {"type": "object"}}});
    let spec = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {"template": embedded}});
    establish(&admin, definition("Widget", json!([version("v1", true, spec)]))).await?;
    let path = "/apis/example.com/v1/namespaces/default/widgets/w?fieldManager=m&fieldValidation=Strict";
    for (rest, code, expected) in [
        ("extra: 1", 500, ".extra: field not declared in schema"),
        ("  extra: 1", 500, ".metadata.extra: field not declared in schema"),
        (
            "spec: {template: {metadata: {extra: 1}}}",
            500,
            ".spec.template.metadata.extra: field not declared",
        ),
        (
            "spec:\n  twice: 1\n  twice: 2",
            400,
            "line 7: key \"twice\" already set in map",
        ),
        ("spec: {extra: 1}", 201, ""),
    ] {
        let body = format!("apiVersion: example.com/v1\nkind: Widget\nmetadata:\n  name: w\n{rest}");
        let answer = admin
            .send(
                "PATCH",
                path,
                &[("content-type", "application/apply-patch+yaml")],
                body,
            )
            .await?;
        let message = answer.json()["message"].as_str().unwrap_or_default().to_owned();
        assert!(
            answer.code == code && message.contains(expected),
            "{rest}: {message}"
        );
    }
    Ok(())
}

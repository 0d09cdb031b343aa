//! A request as webhooks see it, and a Scale as clients do. The expected values are kube-apiserver 1.34's.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_formats::json::list;

use super::{MERGE, cluster, create, definition, establish, version, webhook_server::WebhookServer};
use crate::support::{Client, Cluster};

const CORE: &str = "/api/v1/namespaces/default";
const APPS: &str = "/apis/apps/v1/namespaces/default";

fn pod() -> Value {
    json!({"metadata": {"name": "a", "labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

fn workload(selector: Value) -> Value {
    json!({"metadata": {"name": "a"}, "spec": {"replicas": 2, "selector": selector, "template": pod()}})
}

/// Registers a webhook for both phases. The validating one refuses the field manager `denied`.
async fn observe(admin: &Client, resources: &[&str]) -> Result<WebhookServer> {
    let server = WebhookServer::start(|phase, request| {
        json!({"allowed": phase == "mutating" || request["options"]["fieldManager"] != "denied"})
    })
    .await?;
    for phase in ["mutating", "validating"] {
        let webhook = json!({"name": "a.example.com", "clientConfig": server.client_config(phase),
            "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": resources}]});
        let path = format!("/apis/admissionregistration.k8s.io/v1/{phase}webhookconfigurations");
        create(
            admin,
            &path,
            json!({"metadata": {"name": "a"}, "webhooks": [webhook]}),
        )
        .await?;
    }
    Ok(server)
}

/// Returns the mutating and the validating review of the last request.
fn reviews(server: &WebhookServer) -> [Value; 2] {
    let seen: [_; 2] = server.take().try_into().expect("one review for each phase");
    seen.map(|(_, request)| request)
}

/// Returns the name, subresource and API version of each manager of a field.
fn managers(object: &Value, field: &str) -> Value {
    list(object, "metadata.managedFields")
        .iter()
        .filter(|entry| entry["fieldsV1"].pointer(field).is_some())
        .map(|entry| json!([entry["manager"], entry["subresource"], entry["apiVersion"]]))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scale_of_every_kind_has_a_table() -> Result<()> {
    let (cluster, admin, controllers) = cluster().await?;
    let mut v1 = version(
        "v1",
        true,
        json!({"type": "object", "properties": {"replicas": {"type": "integer"}}}),
    );
    v1["subresources"] =
        json!({"scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}});
    establish(&admin, definition("Gadget", json!([v1]))).await?;
    drop(controllers);
    let gadget = json!({"apiVersion": "example.com/v1", "kind": "Gadget", "metadata": {"name": "a"}, "spec": {"replicas": 2}});
    let set = workload(json!({"matchLabels": {"a": "b"}}));
    let headers = [
        ("accept", "application/json;as=Table;g=meta.k8s.io;v=v1"),
        ("content-type", "application/merge-patch+json"),
    ];
    for (collection, object, zero) in [
        (format!("{APPS}/replicasets"), set.clone(), json!(0)),
        (format!("{APPS}/deployments"), set.clone(), json!(0)),
        (format!("{APPS}/statefulsets"), set, json!(0)),
        (
            format!("{CORE}/replicationcontrollers"),
            workload(json!({"a": "b"})),
            json!(0),
        ),
        (
            "/apis/example.com/v1/namespaces/default/gadgets".into(),
            gadget,
            Value::Null,
        ),
    ] {
        create(&admin, &collection, object).await?;
        let path = format!("{collection}/a/scale?includeObject=Object");
        for (method, body, desired) in [
            ("GET", "", json!(2)),
            ("PATCH", r#"{"spec":{"replicas":0}}"#, zero),
        ] {
            let table = admin.send(method, &path, &headers, body).await?.json();
            let names: Vec<_> = list(&table, "columnDefinitions")
                .iter()
                .map(|column| &column["name"])
                .collect();
            assert_eq!(names, ["Name", "Desired", "Available", "Age"], "{table}");
            let row = &table["rows"][0];
            let available = row["object"]["status"]["replicas"].clone();
            assert_eq!(list(row, "cells")[..3], [json!("a"), desired, available]);
        }
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scale_is_mutated_with_its_managers_and_validated_as_it_is_read() -> Result<()> {
    const REPLICAS: &str = "/f:spec/f:replicas";
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let server = observe(&admin, &["*/scale"]).await?;
    let object = workload(json!({"matchLabels": {"a": "b"}}));
    create(&admin, &format!("{APPS}/deployments?fieldManager=first"), object).await?;
    let parent = format!("{APPS}/deployments/a");
    let path = |manager: &str| format!("{parent}/scale?fieldManager={manager}");
    let mut read = admin.get(&path("")).await?.json();

    // An unchanged number moves to a second entry of its manager.
    ensure!(admin.put(&path("idle"), &read).await?.code == 200);
    let first = json!(["first", null, "apps/v1"]);
    assert_eq!(
        managers(&admin.get(&parent).await?.json(), ""),
        json!([first, first])
    );
    let edited = admin
        .patch(
            &format!("{parent}?fieldManager=first"),
            MERGE,
            &json!({"spec": {"replicas": 1}}),
        )
        .await?;
    assert_eq!(managers(&edited.json(), ""), json!([first]));
    read = admin.get(&path("")).await?.json();
    server.take();

    let scale = json!({"metadata": {"name": "a"}, "spec": {"replicas": 3}});
    ensure!(admin.put(&path("second"), &scale).await?.code == 200);
    let [mutating, validating] = reviews(&server);
    assert_eq!(
        managers(&mutating["oldObject"], REPLICAS),
        json!([["first", null, "autoscaling/v1"]])
    );
    assert_eq!(
        managers(&mutating["object"], REPLICAS),
        json!([["second", "scale", "autoscaling/v1"]])
    );
    assert_eq!(validating["oldObject"], read);
    read["spec"]["replicas"] = json!(3);
    assert_eq!(validating["object"], read);

    let zero = json!({"spec": {"replicas": 0}});
    ensure!(admin.patch(&path("denied"), MERGE, &zero).await?.code == 400);
    let stored = admin.get(&parent).await?.json();
    assert_eq!(
        managers(&stored, REPLICAS),
        json!([["second", "scale", "apps/v1"]])
    );

    // A Scale omits zero replicas, so they have no manager.
    ensure!(admin.patch(&path("third"), MERGE, &zero).await?.code == 200);
    let stored = admin.get(&parent).await?.json();
    assert_eq!(managers(&stored, REPLICAS), json!([]));
    assert_eq!(managers(&stored, ""), json!([["first", null, "apps/v1"]]));
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_see_the_managers_and_defaults_of_a_created_subresource() -> Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let account = json!({"metadata": {"name": "default"}});
    let account = create(&admin, &format!("{CORE}/serviceaccounts"), account).await?;
    create(&admin, &format!("{CORE}/pods"), pod()).await?;
    let server = observe(&admin, &["*/*"]).await?;
    let post = async |path: &str, body: Value| {
        create(&admin, &format!("{CORE}/{path}?dryRun=All&fieldManager=m"), body).await?;
        anyhow::Ok(reviews(&server).map(|mut review| review["object"].take()))
    };

    let binding = json!({"metadata": {"name": "a"}, "target": {"name": "n"}});
    let [mutated, _] = post("pods/a/binding", binding).await?;
    assert_eq!(managers(&mutated, "/f:target"), json!([["m", "binding", "v1"]]));

    let eviction = json!({"metadata": {"name": "a"}, "deleteOptions": {"gracePeriodSeconds": 1}});
    let [mutated, validated] = post("pods/a/eviction", eviction).await?;
    assert_eq!(
        managers(&mutated, "/f:deleteOptions"),
        json!([["m", "eviction", "policy/v1"]])
    );
    assert_eq!(validated["deleteOptions"]["dryRun"], json!(["All"]));

    let [mutated, validated] = post("serviceaccounts/default/token", json!({})).await?;
    assert_eq!(mutated["spec"]["expirationSeconds"], 3600);
    assert_eq!(validated["metadata"]["uid"], account["metadata"]["uid"]);
    assert_eq!(validated["status"]["token"], "");

    let options = json!({"apiVersion": "meta.k8s.io/v1", "kind": "DeleteOptions", 
        "preconditions": {}, "orphanDependents": false, "gracePeriodSeconds": 0});
    admin.delete(&format!("{CORE}/pods/a"), &options).await?;
    assert_eq!(reviews(&server)[1]["options"], options);

    let denied = format!("{CORE}/serviceaccounts/default/token?fieldManager=denied");
    assert_eq!(admin.post(&denied, &json!({})).await?.json()["status"], "Failure");
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_phase_sees_only_what_the_server_has_filled_in_before_it() -> Result<()> {
    const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs?dryRun=All";
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let server = observe(&admin, &["jobs", "persistentvolumeclaims"]).await?;
    let seen = |path: &str| reviews(&server).map(|review| json!(review["object"].pointer(path)));

    let mut job = json!({"metadata": {"name": "a"}, "spec": {"template": pod()}});
    job["spec"]["template"]["spec"]["restartPolicy"] = json!("Never");
    let labels = create(&admin, JOBS, job.clone()).await?["metadata"]["labels"].take();
    assert_eq!(labels["job-name"], "a");
    assert_eq!(seen("/metadata/labels"), [json!({"a": "b"}), labels]);
    job["spec"]["template"]["metadata"] = json!({});
    assert_eq!(
        create(&admin, JOBS, job).await?["metadata"]["labels"]["job-name"],
        "a"
    );
    assert_eq!(seen("/metadata/labels"), [Value::Null, Value::Null]);

    let claims = format!("{CORE}/persistentvolumeclaims");
    let claim = json!({"metadata": {"name": "a"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    assert_eq!(
        create(&admin, &claims, claim).await?["status"]["phase"],
        "Pending"
    );
    assert_eq!(seen("/status/phase"), [json!("Pending"), Value::Null]);

    let patch = json!({"metadata": {"generation": 5}});
    admin.patch(&format!("{claims}/a"), MERGE, &patch).await?;
    assert_eq!(seen("/metadata/generation"), [json!(5), Value::Null]);
    cluster.stop().await;
    Ok(())
}

/// This is an intentional difference: kube-apiserver scales to zero.
#[tokio::test(flavor = "multi_thread")]
async fn an_applied_scale_without_replicas_stops_no_workload() -> Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let object = workload(json!({"matchLabels": {"a": "b"}}));
    create(&admin, &format!("{APPS}/deployments"), object).await?;
    let path = format!("{APPS}/deployments/a/scale?fieldManager=scaler&force=true");
    for (spec, replicas) in [
        (json!({"replicas": null}), 2),
        (json!({"replicas": 4}), 4),
        (json!({}), 1),
    ] {
        let scale =
            json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "a"}, "spec": spec});
        let answer = admin.patch(&path, "apply-patch+yaml", &scale).await?.json();
        assert_eq!(answer["spec"]["replicas"], replicas, "{spec}: {answer}");
    }
    cluster.stop().await;
    Ok(())
}

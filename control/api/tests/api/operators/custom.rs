//! Serving custom resources, and the life of their definitions.

use serde_json::{Value, json};

use super::{CRDS, MERGE, cluster, create, definition, establish, version};
use crate::{
    in_process::answers,
    support::{Cluster, Frames},
};

const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

fn sized() -> Value {
    json!({"type": "object", "properties": {"size": {"type": "integer", "default": 1}, "color": {"type": "string"}}})
}

fn widget(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec})
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_are_pruned_defaulted_selected_and_scaled() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let mut v1 = version("v1", true, sized());
    v1["selectableFields"] = json!([{"jsonPath": ".spec.color"}]);
    v1["subresources"] = json!({"status": {},
        "scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size", "labelSelectorPath": ".status.selector"}});
    establish(&admin, definition("Widget", json!([v1]))).await?;

    let mut red = widget("red", json!({"color": "red", "odd": 1}));
    red["status"] = json!({"size": 9});
    let answer = admin.post(WIDGETS, &red).await?;
    assert!(answer.warnings().contains("spec.odd"), "{}", answer.warnings());
    assert_eq!(
        (&answer.json()["spec"], answer.json().get("status")),
        (&json!({"color": "red", "size": 1}), None)
    );
    create(&admin, WIDGETS, widget("blue", json!({"color": "blue"}))).await?;
    let list = admin
        .get(&format!("{WIDGETS}?fieldSelector=spec.color=red"))
        .await?
        .json();
    assert_eq!(
        (&list["kind"], list["items"].as_array().map(Vec::len)),
        (&json!("WidgetList"), Some(1))
    );

    let path = format!("{WIDGETS}/red");
    let change = json!({"spec": {"size": 7}, "status": {"size": 2, "selector": "a=b"}});
    let patched = admin
        .patch(&format!("{path}/status"), MERGE, &change)
        .await?
        .json();
    assert_eq!(
        (&patched["spec"]["size"], &patched["metadata"]["generation"]),
        (&json!(1), &json!(1))
    );
    let scale = admin
        .patch(&format!("{path}/scale"), MERGE, &json!({"spec": {"replicas": 3}}))
        .await?
        .json();
    assert_eq!(scale["status"], json!({"replicas": 2, "selector": "a=b"}));
    let scaled = admin.get(&path).await?.json();
    assert_eq!(
        (&scaled["spec"]["size"], &scaled["metadata"]["generation"]),
        (&json!(3), &json!(2))
    );
    assert_eq!(
        admin
            .patch(&path, "strategic-merge-patch+json", &change)
            .await?
            .code,
        415
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_answers_with_the_defaults_and_pruning_of_the_storage_version() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let mut wider = sized();
    wider["properties"] = json!({"size": {"type": "integer"}, "old": {"type": "string"}});
    let versions = json!([version("v1", false, wider), version("v2", true, sized())]);
    establish(&admin, definition("Widget", versions)).await?;
    let sent = widget("a", json!({"old": "a"}));
    let expected = json!({"size": 1});
    let dry = create(&admin, &format!("{WIDGETS}?dryRun=All"), sent.clone()).await?;
    assert_eq!(
        (&dry["apiVersion"], &dry["spec"]),
        (&sent["apiVersion"], &expected)
    );
    assert_eq!(create(&admin, WIDGETS, sent).await?["spec"], expected);
    let change = json!({"spec": {"size": null, "old": "b"}});
    let patched = admin
        .patch(&format!("{WIDGETS}/a?dryRun=All"), MERGE, &change)
        .await?;
    assert_eq!(patched.json()["spec"], expected);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn another_server_serves_an_established_definition_and_its_changes_at_once() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let other = Cluster::start_over(&cluster.store).await?;
    let there = other.admin()?;
    establish(
        &admin,
        definition("Widget", json!([version("v1", true, sized())])),
    )
    .await?;
    create(&there, WIDGETS, widget("a", json!({}))).await?;
    let mut watch = Frames::open(&there, &format!("{WIDGETS}?watch=1")).await?;
    assert_eq!(watch.next().await?.unwrap()["type"], "ADDED");

    let mut spec = sized();
    spec["properties"]["color"]["default"] = json!("grey");
    let mut v1 = version("v1", false, spec.clone());
    v1["deprecated"] = json!(true);
    let versions = json!({"spec": {"versions": [v1, version("v2", true, spec)]}});
    let crd = admin
        .patch(&format!("{CRDS}/widgets.example.com"), MERGE, &versions)
        .await?
        .json();
    assert_eq!(crd["status"]["storedVersions"], json!(["v1", "v2"]));
    let old = there.get(&format!("{WIDGETS}/a")).await?;
    assert_eq!(old.json()["spec"]["color"], "grey", "defaulted on read");
    assert!(
        old.warnings()
            .contains("example.com/v1 Widget is deprecated; use example.com/v2 Widget")
    );
    let new = there.get("/apis/example.com/v2/widgets").await?.json();
    assert_eq!(new["items"][0]["apiVersion"], "example.com/v2");
    assert_eq!(
        there.get("/apis/example.com").await?.json()["preferredVersion"]["version"],
        "v2"
    );
    assert_eq!(watch.next().await?, None, "a watch of the old schema ends");

    // Writing it back unchanged migrates it.
    assert_eq!(
        there.put(&format!("{WIDGETS}/a"), &old.json()).await?.json()["apiVersion"],
        "example.com/v1"
    );
    let stored = cluster
        .store
        .get(b"/registry/example.com/widgets/default/a")
        .unwrap();
    assert!(stored.value.starts_with(br#"{"apiVersion":"example.com/v2""#));
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_definition_waits_for_its_objects_whose_dependents_go_too() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    establish(
        &admin,
        definition("Widget", json!([version("v1", true, sized())])),
    )
    .await?;
    let mut held = widget("held", json!({}));
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    let uid = create(&admin, WIDGETS, held).await?["metadata"]["uid"].clone();
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": "held", "uid": uid});
    let maps = "/api/v1/namespaces/default/configmaps";
    create(
        &admin,
        maps,
        json!({"metadata": {"name": "owned", "ownerReferences": [owner]}}),
    )
    .await?;
    create(&admin, WIDGETS, widget("free", json!({}))).await?;

    let crd = format!("{CRDS}/widgets.example.com");
    assert_eq!(admin.delete(&crd, &json!({})).await?.code, 200);
    assert_eq!(admin.post(WIDGETS, &widget("late", json!({}))).await?.code, 405);
    answers(&admin, &format!("{WIDGETS}/free"), 404).await?;
    assert_eq!(admin.get(&crd).await?.code, 200);
    let release = json!({"metadata": {"finalizers": null}});
    assert_eq!(
        admin
            .patch(&format!("{WIDGETS}/held"), MERGE, &release)
            .await?
            .code,
        200
    );
    for path in [&crd, WIDGETS, "/apis/example.com", &format!("{maps}/owned")] {
        answers(&admin, path, 404).await?;
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn custom_kinds_with_built_in_names_get_no_built_in_behaviour_and_go_with_their_namespace()
-> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    create(
        &admin,
        "/api/v1/namespaces",
        json!({"metadata": {"name": "doomed"}}),
    )
    .await?;
    let kinds = [
        "Binding",
        "Pod",
        "Namespace",
        "Service",
        "Secret",
        "Event",
        "Node",
    ];
    let path = |kind: &str| format!("/apis/example.com/v1/namespaces/doomed/{}s", kind.to_lowercase());
    for kind in kinds {
        establish(&admin, definition(kind, json!([version("v1", true, sized())]))).await?;
        let object =
            json!({"apiVersion": "example.com/v1", "kind": kind, "metadata": {"name": "a"}, "spec": {}});
        assert_eq!(
            create(&admin, &path(kind), object).await?["spec"],
            json!({"size": 1}),
            "{kind}"
        );
    }
    admin.delete("/api/v1/namespaces/doomed", &json!({})).await?;
    answers(&admin, "/api/v1/namespaces/doomed", 404).await?;
    for kind in kinds {
        assert_eq!(admin.get(&path(kind)).await?.json()["items"], json!([]), "{kind}");
    }

    let mut alias = definition("Lease", json!([version("v1", true, sized())]));
    alias["metadata"] = json!({"name": "leases.coordination.k8s.io", "annotations": {"api-approved.kubernetes.io": "unapproved"}});
    alias["spec"]["group"] = json!("coordination.k8s.io");
    assert_eq!(admin.post(CRDS, &alias).await?.code, 422);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_schema_validates_prints_and_explains() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let mut spec = sized();
    spec["description"] = json!("The wanted widget.");
    spec["properties"]["size"]["maximum"] = json!(5);
    spec["properties"]["color"]["x-kubernetes-validations"] =
        json!([{"rule": "self == oldSelf", "message": "is immutable"}]);
    let mut v1 = version("v1", true, spec);
    v1["additionalPrinterColumns"] = json!([{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}]);
    establish(&admin, definition("Widget", json!([v1]))).await?;

    assert_eq!(
        admin.post(WIDGETS, &widget("a", json!({"size": 6}))).await?.code,
        422
    );
    create(&admin, WIDGETS, widget("a", json!({"color": "red"}))).await?;
    let refused = admin
        .patch(
            &format!("{WIDGETS}/a"),
            MERGE,
            &json!({"spec": {"color": "blue"}}),
        )
        .await?;
    assert_eq!(
        refused.json()["message"],
        r#"Widget.example.com "a" is invalid: spec.color: Invalid value: "string": is immutable"#
    );
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = admin.send("GET", WIDGETS, &accept, String::new()).await?.json();
    assert_eq!(
        (&table["columnDefinitions"][1]["name"], &table["rows"][0]["cells"]),
        (&json!("Size"), &json!(["a", 1]))
    );
    let document = admin.get("/openapi/v3/apis/example.com/v1").await?.json();
    let published = &document["components"]["schemas"]["com.example.v1.Widget"];
    assert_eq!(
        published["properties"]["spec"]["description"],
        "The wanted widget."
    );
    assert_eq!(published["x-kubernetes-group-version-kind"][0]["kind"], "Widget");
    // `kubectl explain widgets.metadata` reads the descriptions from this document.
    for name in ["ObjectMeta", "OwnerReference", "ListMeta"] {
        let schema =
            &document["components"]["schemas"][format!("io.k8s.apimachinery.pkg.apis.meta.v1.{name}")];
        for (field, property) in schema["properties"].as_object().expect(name) {
            assert!(property["description"].is_string(), "{name}.{field}");
        }
    }
    cluster.stop().await;
    Ok(())
}

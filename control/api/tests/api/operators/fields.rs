//! Fields that other tests only set through shared fixtures, or never read. `control/resources/verdicts`
//! names these tests.

use serde_json::{Value, json};

use super::{
    cluster, create, definition, establish, version,
    webhook_server::{WebhookServer, patched},
    webhooks::{configure, hooked, webhook},
};
use crate::support::{Client, eventually};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Waits until an object has a value at a JSON pointer, and returns the object.
async fn wait_for(admin: &Client, path: &str, pointer: &str, expected: &str) -> anyhow::Result<Value> {
    let mut object = Value::Null;
    eventually(&format!("{path} has {expected} at {pointer}"), async || {
        object = admin.get(path).await?.json();
        Ok(object.pointer(pointer) == Some(&json!(expected)))
    })
    .await?;
    Ok(object)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_definition_chooses_its_group_its_schema_and_the_stored_version() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"size": {"type": "integer"}}}});
    let versions = [("v1", false), ("v2", true)].map(
        |(name, is_stored)| json!({"name": name, "served": true, "storage": is_stored, "schema": schema}),
    );
    let crd = json!({"metadata": {"name": "toys.shop.test"}, "spec": {"group": "shop.test", "scope": "Namespaced",
        "names": {"kind": "Toy", "plural": "toys"}, "versions": versions}});
    establish(&admin, crd).await?;

    let toys = "/apis/shop.test/v1/namespaces/default/toys";
    let toy = |size: Value| json!({"apiVersion": "shop.test/v1", "kind": "Toy", "metadata": {"name": "a"}, "size": size});
    let refused = admin.post(toys, &toy(json!("large"))).await?;
    assert_eq!(refused.code, 422);
    assert_eq!(refused.json()["details"]["group"], "shop.test");
    let created = create(&admin, toys, toy(json!(1))).await?;
    let manager = &created["metadata"]["managedFields"][0];
    assert_eq!(
        [&manager["apiVersion"], &manager["fieldsType"]],
        ["shop.test/v1", "FieldsV1"]
    );
    let stored = cluster.store.get(b"/registry/shop.test/toys/default/a").unwrap();
    assert!(stored.value.starts_with(br#"{"apiVersion":"shop.test/v2""#));
    cluster.stop().await;
    Ok(())
}

/// Converts objects by changing only their version, and marks those that it admits.
fn convert_or_mark(_path: &str, request: &Value) -> Value {
    let mut objects = request["objects"].clone();
    let Some(items) = objects.as_array_mut() else {
        return patched(json!([{"op": "add", "path": "/data/seen", "value": "yes"}]));
    };
    for item in items {
        item["apiVersion"] = request["desiredAPIVersion"].clone();
    }
    json!({"result": {"status": "Success"}, "convertedObjects": objects})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_is_reached_only_at_its_address_and_with_its_authority() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let server = WebhookServer::start(convert_or_mark).await?;
    // This server has another port and another certificate.
    let other = WebhookServer::start(convert_or_mark).await?;
    let service =
        json!({"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": "127.0.0.1"}});
    create(&admin, "/api/v1/namespaces/default/services", service).await?;

    let [by_url, other_url] = [&server, &other].map(|server| server.client_config("hook"));
    let [by_service, other_service] = [&server, &other].map(|server| server.service_config("hook"));
    let with = |config: &Value, pointer: &str, value: &Value| {
        let mut config = config.clone();
        *config.pointer_mut(pointer).unwrap() = value.clone();
        config
    };
    let cases = [
        (by_url.clone(), true),
        (with(&by_url, "/url", &other_url["url"]), false),
        (with(&by_url, "/caBundle", &other_url["caBundle"]), false),
        (by_service.clone(), true),
        (
            with(&by_service, "/service/port", &other_service["service"]["port"]),
            false,
        ),
        (
            with(&by_service, "/service/namespace", &json!("kube-public")),
            false,
        ),
    ];
    for ((config, is_reached), kind) in cases.into_iter().zip(["A", "B", "C", "D", "E", "F"]) {
        let name = kind.to_lowercase();
        let mut admission = webhook(&server, "hook", &["configmaps"]);
        admission["clientConfig"] = config.clone();
        let configuration = configure(&admin, "mutating", &[admission]).await?;
        let code = admin.post(MAPS, &hooked(&name)).await?.code;
        assert_eq!(code, if is_reached { 201 } else { 500 }, "admission by {config}");
        admin.delete(&configuration, &json!({})).await?;

        let versions = ["v1", "v2"].map(|name| version(name, name == "v1", json!({"type": "object"})));
        let mut crd = definition(&format!("{kind}toy"), json!(versions));
        crd["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": config}});
        establish(&admin, crd).await?;
        let [v1, v2] = ["v1", "v2"].map(|it| format!("/apis/example.com/{it}/namespaces/default/{name}toys"));
        let toy =
            json!({"apiVersion": "example.com/v1", "kind": format!("{kind}toy"), "metadata": {"name": "t"}});
        create(&admin, &v1, toy).await?;
        let code = admin.get(&format!("{v2}/t")).await?.code;
        assert_eq!(code, if is_reached { 200 } else { 500 }, "conversion by {config}");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mutating_webhook_may_have_no_side_effects_on_a_dry_run() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let server = WebhookServer::start(convert_or_mark).await?;
    let mut hook = webhook(&server, "hook", &["configmaps"]);
    hook["sideEffects"] = json!("Some");
    let refusal = configure(&admin, "mutating", std::slice::from_ref(&hook))
        .await
        .unwrap_err();
    assert!(refusal.to_string().contains("sideEffects"), "{refusal}");
    hook["sideEffects"] = json!("NoneOnDryRun");
    configure(&admin, "mutating", &[hook]).await?;
    let tried = create(&admin, &format!("{MAPS}?dryRun=All"), hooked("a")).await?;
    assert_eq!(tried["data"]["seen"], "yes");
    assert_eq!(server.take()[0].1["dryRun"], true);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_grants_and_lists_only_its_groups_resources_and_names() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let rule = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["events"], "resourceNames": ["a"]});
    let role = json!({"metadata": {"name": "r"}, "rules": [rule]});
    create(&admin, &format!("{rbac}/roles"), role).await?;
    let binding = json!({"metadata": {"name": "r"}, "roleRef": {"kind": "Role", "name": "r"},
        "subjects": [{"kind": "User", "name": "ann"}]});
    create(&admin, &format!("{rbac}/rolebindings"), binding).await?;

    let ann = cluster.client(Some(&cluster.identity("ann", &[])?))?;
    crate::in_process::answers(&ann, "/api/v1/namespaces/default/events/a", 404).await?;
    for path in [
        "/apis/events.k8s.io/v1/namespaces/default/events/a",
        "/api/v1/namespaces/default/secrets/a",
        "/api/v1/namespaces/default/events/b",
    ] {
        assert_eq!(ann.get(path).await?.code, 403, "{path}");
    }
    let reviews = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
    let review = create(&ann, reviews, json!({"spec": {"namespace": "default"}})).await?;
    assert!(
        review["status"]["resourceRules"]
            .as_array()
            .unwrap()
            .contains(&rule),
        "{review}"
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn conditions_say_what_has_happened_and_when() -> anyhow::Result<()> {
    let (_cluster, admin, _controllers) = cluster().await?;
    let migrations = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";
    let migration = json!({"metadata": {"name": "m"}, "spec": {"resource": {"group": "example.com", "resource": "toys"}}});
    create(&admin, migrations, migration).await?;
    let mut failed = Value::Null;
    eventually("the migration has failed", async || {
        let migration = admin.get(&format!("{migrations}/m")).await?.json();
        let mut conditions = skiff_formats::json::list(&migration, "status.conditions").iter();
        failed = conditions
            .find(|it| it["type"] == "Failed")
            .cloned()
            .unwrap_or_default();
        Ok(failed["status"] == "True")
    })
    .await?;
    assert_eq!(failed["reason"], "StorageVersionMigrationFailed");
    assert!(
        failed["message"].as_str().is_some_and(|text| !text.is_empty()),
        "{failed}"
    );
    assert!(failed["lastTransitionTime"].is_string(), "{failed}");

    let services = super::aggregation::API_SERVICES;
    let service = json!({"metadata": {"name": "v1.shop.test"}, "spec": {"group": "shop.test", "version": "v1",
        "groupPriorityMinimum": 100, "versionPriority": 100, "service": {"namespace": "default", "name": "absent"}}});
    create(&admin, services, service).await?;
    let path = format!("{services}/v1.shop.test");
    let message = r#"service/absent in "default" is not present"#;
    let service = wait_for(&admin, &path, "/status/conditions/0/message", message).await?;
    assert!(
        service["status"]["conditions"][0]["lastTransitionTime"].is_string(),
        "{service}"
    );

    let component = admin.get("/api/v1/componentstatuses/etcd-0").await?.json();
    assert_eq!(component["conditions"][0]["type"], "Healthy");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revision_holds_the_template_of_its_stateful_set() -> anyhow::Result<()> {
    let (_cluster, admin, _controllers) = cluster().await?;
    let apps = "/apis/apps/v1/namespaces/default";
    let labels = json!({"app": "db"});
    let template =
        json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "db", "image": "db:1"}]}});
    let set = json!({"metadata": {"name": "db"}, "spec": {"replicas": 0, "serviceName": "db",
        "selector": {"matchLabels": labels}, "template": template}});
    create(&admin, &format!("{apps}/statefulsets"), set).await?;
    let image = "/items/0/data/spec/template/spec/containers/0/image";
    wait_for(&admin, &format!("{apps}/controllerrevisions"), image, "db:1").await?;
    Ok(())
}

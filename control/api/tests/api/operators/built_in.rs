//! Objects that the server or its controllers provide, and the ownership of fields that the server adds.

use serde_json::{Value, json};

use super::{CRDS, MERGE, cluster, create, definition, establish, version};
use crate::{
    in_process::answers,
    support::{Client, Cluster, eventually},
};

const NETWORKING: &str = "/apis/networking.k8s.io/v1";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const MIGRATIONS: &str = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_the_objects_that_clients_expect() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let flows = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let range = "/apis/networking.k8s.io/v1/servicecidrs";
    let dns = "/api/v1/namespaces/kube-system/services";
    let components = "/api/v1/componentstatuses";
    for (base, rest, pointer, expected) in [
        (range, "/kubernetes", "/spec/cidrs/0", "10.96.0.0/24"),
        (range, "/kubernetes", "/status/conditions/0/status", "True"),
        (dns, "/kube-dns", "/spec/clusterIP", "10.96.0.10"),
        (dns, "/kube-dns", "/metadata/labels/k8s-app", "kube-dns"),
        (flows, "/flowschemas", "/items/10/metadata/name", "system-nodes"),
        (
            flows,
            "/prioritylevelconfigurations",
            "/items/7/metadata/name",
            "workload-low",
        ),
        (components, "", "/items/1/conditions/0/status", "True"),
        (
            components,
            "?fieldSelector=metadata.name%3Dscheduler",
            "/items/0/metadata/name",
            "scheduler",
        ),
        (components, "/etcd-0", "/conditions/0/message", "ok"),
        (components, "/other", "/reason", "NotFound"),
        (components, "?watch=true", "/reason", "MethodNotAllowed"),
    ] {
        let path = &format!("{base}{rest}");
        eventually(&format!("{path} has {expected} at {pointer}"), async || {
            Ok(admin.get(path).await?.json().pointer(pointer) == Some(&json!(expected)))
        })
        .await?;
    }
    let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = admin.send("GET", components, &table, "").await?.json();
    assert_eq!(
        table["rows"][2]["cells"],
        json!(["scheduler", "Healthy", "ok", ""])
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ip_address_follows_the_service_that_has_it() -> anyhow::Result<()> {
    let (_cluster, admin, _controllers) = cluster().await?;
    let path = format!("{NETWORKING}/ipaddresses/10.96.0.77");
    for name in ["first", "second"] {
        let service =
            json!({"metadata": {"name": name}, "spec": {"clusterIP": "10.96.0.77", "ports": [{"port": 80}]}});
        create(&admin, SERVICES, service).await?;
        eventually("the IPAddress names the Service", async || {
            Ok(admin.get(&path).await?.json()["spec"]["parentRef"]["name"] == name)
        })
        .await?;
        assert_eq!(
            admin.get(&path).await?.json()["metadata"]["labels"],
            json!({"ipaddress.kubernetes.io/ip-family": "IPv4", "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io"})
        );
        admin.delete(&format!("{SERVICES}/{name}"), &json!({})).await?;
    }
    answers(&admin, &path, 404).await?;
    answers(&admin, &format!("{NETWORKING}/ipaddresses/10.96.0.1"), 200).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flow_schema_says_whether_its_level_is_missing() -> anyhow::Result<()> {
    let (_cluster, admin, _controllers) = cluster().await?;
    let flows = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let reports = async |status: &str, reason: &str| {
        eventually(reason, async || {
            let schema = admin.get(&format!("{flows}/flowschemas/a")).await?.json();
            let condition = &schema["status"]["conditions"][0];
            Ok(condition["type"] == "Dangling"
                && condition["status"] == status
                && condition["reason"] == reason
                && condition["lastTransitionTime"].is_string()
                && condition["message"].to_string().contains("late"))
        })
        .await
    };
    let schema = json!({"metadata": {"name": "a"}, "spec": {"priorityLevelConfiguration": {"name": "late"}}});
    create(&admin, &format!("{flows}/flowschemas"), schema).await?;
    reports("True", "NotFound").await?;
    let levels = format!("{flows}/prioritylevelconfigurations");
    let level = json!({"metadata": {"name": "late"}, "spec": {"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}}});
    create(&admin, &levels, level).await?;
    reports("False", "Found").await?;
    admin.delete(&format!("{levels}/late"), &json!({})).await?;
    reports("True", "NotFound").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standard_condition_names_the_generation_that_it_describes() -> anyhow::Result<()> {
    let (_cluster, admin, _controllers) = cluster().await?;
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let path = format!("{budgets}/a");
    create(
        &admin,
        budgets,
        json!({"metadata": {"name": "a"}, "spec": {"minAvailable": 1, "selector": {}}}),
    )
    .await?;
    admin
        .patch(&path, MERGE, &json!({"spec": {"minAvailable": 2}}))
        .await?;
    eventually("the condition is current", async || {
        Ok(admin.get(&path).await?.json()["status"]["conditions"][0]["observedGeneration"] == 2)
    })
    .await
}

async fn migrate(admin: &Client, group: &str, plural: &str, outcome: &str) -> anyhow::Result<()> {
    let migration =
        json!({"metadata": {"name": plural}, "spec": {"resource": {"group": group, "resource": plural}}});
    create(admin, MIGRATIONS, migration).await?;
    eventually(&format!("the migration of {plural} has {outcome}"), async || {
        let migration = admin.get(&format!("{MIGRATIONS}/{plural}")).await?.json();
        let mut conditions = skiff_resources::value::list(&migration, "status.conditions").iter();
        Ok(
            conditions.all(|c| (c["type"] == outcome) == (c["status"] == "True"))
                && migration["status"].to_string().contains(outcome),
        )
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_rewrites_objects_and_retires_the_old_version() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let versions =
        |stored| json!(["v1", "v2"].map(|name| version(name, name == stored, json!({"type": "object"}))));
    establish(&admin, definition("Widget", versions("v1"))).await?;
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}});
    create(&admin, "/apis/example.com/v1/namespaces/default/widgets", widget).await?;
    let crd = format!("{CRDS}/widgets.example.com");
    let patched = admin
        .patch(&crd, MERGE, &json!({"spec": {"versions": versions("v2")}}))
        .await?;
    assert_eq!(patched.json()["status"]["storedVersions"], json!(["v1", "v2"]));

    migrate(&admin, "example.com", "widgets", "Succeeded").await?;
    assert_eq!(
        admin.get(&crd).await?.json()["status"]["storedVersions"],
        json!(["v2"])
    );
    let registry = cluster.server.registry();
    let row = registry
        .catalog()
        .find("example.com", "v2", "widgets")
        .unwrap()
        .clone();
    assert_eq!(
        registry.list_values(&row, "").await?[0]["apiVersion"],
        "example.com/v2"
    );

    let migration = admin.get(&format!("{MIGRATIONS}/widgets")).await?.json();
    assert!(migration["status"]["resourceVersion"].is_string());

    migrate(&admin, "", "secrets", "Succeeded").await?;
    migrate(&admin, "example.com", "unknown", "Failed").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_owns_only_the_fields_that_it_sent() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let account = json!({"metadata": {"name": "default"}});
    create(&admin, "/api/v1/namespaces/default/serviceaccounts", account).await?;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let pod = create(&admin, "/api/v1/namespaces/default/pods", pod).await?;
    let owned = &pod["metadata"]["managedFields"][0]["fieldsV1"]["f:spec"];
    assert!(
        owned["f:containers"].is_object() && owned["f:dnsPolicy"].is_object(),
        "{owned}"
    );
    for added in ["tolerations", "priority", "serviceAccountName"] {
        assert_ne!(pod["spec"][added], Value::Null, "{added}");
        assert_eq!(owned.get(format!("f:{added}")), None);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apply_without_a_name_updates_but_does_not_create() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let maps = "/api/v1/namespaces/default/configmaps";
    let path = format!("{maps}/a?fieldManager=m");
    let nameless = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "b"}});
    assert_eq!(admin.patch(&path, "apply-patch+yaml", &nameless).await?.code, 400);
    create(&admin, maps, json!({"metadata": {"name": "a"}})).await?;
    let applied = admin.patch(&path, "apply-patch+yaml", &nameless).await?.json();
    assert_eq!(
        (&applied["metadata"]["name"], &applied["data"]),
        (&json!("a"), &nameless["data"])
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_root_ca_is_restored_and_service_accounts_can_discover_the_issuer() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let path = "/api/v1/namespaces/default/configmaps/kube-root-ca.crt";
    let is_there = async || Ok(admin.get(path).await?.json()["data"]["ca.crt"] == "CA");
    eventually("it is published", is_there).await?;
    admin.delete(path, &json!({})).await?;
    eventually("it is created again", is_there).await?;
    admin.patch(path, MERGE, &json!({"data": {"ca.crt": ""}})).await?;
    eventually("it is corrected", is_there).await?;

    let account = cluster.identity(
        "system:serviceaccount:default:default",
        &["system:serviceaccounts"],
    )?;
    let account = cluster.client(Some(&account))?;
    let issuer = account.get("/.well-known/openid-configuration").await?.json();
    assert!(issuer["jwks_uri"].as_str().unwrap().ends_with("/openid/v1/jwks"));
    let keys = account.get("/openid/v1/jwks").await?.json();
    assert_eq!(
        keys["keys"][0]["alg"],
        issuer["id_token_signing_alg_values_supported"][0]
    );
    Ok(())
}

//! OpenAPI, garbage collection and namespace deletion of objects that an extension API server stores.

use serde_json::{Value, json};

use super::{
    MERGE,
    aggregation::{API_SERVICES, front_proxy_ca, has_reason, register},
    cluster, create, definition, establish,
    extension_server::ExtensionServer,
    version,
};
use crate::{
    in_process::answers,
    support::{Client, Cluster, eventually},
};

const NAMESPACES: &str = "/api/v1/namespaces";
const MAPS: &str = "/api/v1/namespaces/team/configmaps";
const THINGS: &str = "/apis/example.com/v1/namespaces/team/things";

/// Serves `things.example.com` from a second API server, whose controllers have stopped. Both have the
/// namespace `team`.
async fn extend(admin: &Client) -> anyhow::Result<(Cluster, ExtensionServer)> {
    let (backend, client, _controllers) = cluster().await?;
    let versions = json!([version("v1", true, json!({"type": "object"}))]);
    establish(&client, definition("Thing", versions)).await?;
    for client in [admin, &client] {
        create(client, NAMESPACES, json!({"metadata": {"name": "team"}})).await?;
    }
    let server = ExtensionServer::in_front_of(&front_proxy_ca(admin).await?, client, admin.clone()).await?;
    register(admin, &server, "example.com").await?;
    Ok((backend, server))
}

async fn owned(admin: &Client, path: &str, name: &str, owner: Option<&Value>) -> anyhow::Result<Value> {
    let reference = |owner: &Value| {
        json!({"apiVersion": owner["apiVersion"], "kind": owner["kind"], "blockOwnerDeletion": true,
            "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"]})
    };
    let (version, kind) = if path == THINGS {
        ("example.com/v1", "Thing")
    } else {
        ("v1", "ConfigMap")
    };
    let owners = Vec::from_iter(owner.map(reference));
    let object =
        json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "ownerReferences": owners}});
    create(admin, path, object).await
}

#[tokio::test(flavor = "multi_thread")]
async fn openapi_and_garbage_collection_cover_an_aggregated_kind() -> anyhow::Result<()> {
    let (_cluster, admin, _controllers) = cluster().await?;
    let _extension = extend(&admin).await?;

    let mut url = Value::Null;
    eventually("the index lists the document", async || {
        let index = admin.get("/openapi/v3").await?.json();
        url = index["paths"]["apis/example.com/v1"]["serverRelativeURL"].clone();
        Ok(url.is_string())
    })
    .await?;
    let document = admin.get(url.as_str().unwrap()).await?.json();
    assert!(document["components"]["schemas"]["com.example.v1.Thing"].is_object());

    let top = owned(&admin, MAPS, "top", None).await?;
    let middle = owned(&admin, THINGS, "middle", Some(&top)).await?;
    owned(&admin, MAPS, "bottom", Some(&middle)).await?;
    let parent = owned(&admin, THINGS, "parent", None).await?;
    owned(&admin, MAPS, "kept", Some(&parent)).await?;
    admin.delete(&format!("{MAPS}/top"), &json!({})).await?;
    answers(&admin, &format!("{THINGS}/middle"), 404).await?;
    answers(&admin, &format!("{MAPS}/bottom"), 404).await?;

    let orphan = json!({"propagationPolicy": "Orphan"});
    admin.delete(&format!("{THINGS}/parent"), &orphan).await?;
    answers(&admin, &format!("{THINGS}/parent"), 404).await?;
    let kept = admin.get(&format!("{MAPS}/kept")).await?.json();
    assert_eq!(kept["metadata"]["name"], "kept");
    assert_eq!(kept["metadata"].get("ownerReferences"), None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unavailable_api_delays_only_its_own_objects() -> anyhow::Result<()> {
    let (_cluster, admin, _controllers) = cluster().await?;
    let (backend, server) = extend(&admin).await?;
    let thing = owned(&admin, THINGS, "thing", None).await?;
    let move_to = async |port: u16, reason| {
        let path = format!("{API_SERVICES}/v1.example.com");
        let patch = json!({"spec": {"service": {"port": port}}});
        admin.patch(&path, MERGE, &patch).await?;
        has_reason(&admin, "v1.example.com", reason).await
    };
    let untrusted = ExtensionServer::start(&front_proxy_ca(&admin).await?).await?;
    move_to(untrusted.port, "FailedDiscoveryCheck").await?;

    owned(&admin, MAPS, "of-thing", Some(&thing)).await?;
    let map = owned(&admin, MAPS, "map", None).await?;
    owned(&admin, MAPS, "of-map", Some(&map)).await?;
    admin.delete(&format!("{MAPS}/map"), &json!({})).await?;
    answers(&admin, &format!("{MAPS}/of-map"), 404).await?;
    assert_eq!(admin.get(&format!("{MAPS}/of-thing")).await?.code, 200);

    let team = format!("{NAMESPACES}/team");
    admin.delete(&team, &json!({})).await?;
    answers(&admin, &format!("{MAPS}/of-thing"), 404).await?;
    let failure = &admin.get(&team).await?.json()["status"]["conditions"][2];
    assert_eq!(failure["reason"], "ContentDeletionFailed");
    assert!(
        failure["message"].to_string().contains("things.example.com"),
        "{failure}"
    );

    move_to(server.port, "Passed").await?;
    answers(&admin, &team, 404).await?;
    assert_eq!(backend.admin()?.get(THINGS).await?.json()["items"], json!([]));
    Ok(())
}

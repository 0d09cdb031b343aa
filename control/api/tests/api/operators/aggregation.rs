//! APIServices: validation, availability, discovery and the proxy.

use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{MERGE, cluster, create, extension_server::ExtensionServer};
use crate::{
    in_process::answers,
    support::{Client, Cluster, Frames, eventually},
};

pub const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const AUTHENTICATION: &str = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
const THINGS: &str = "/apis/ext.example.com/v1/namespaces/default/things";

fn api_service(group: &str, version: &str, service: &str, port: u16) -> Value {
    json!({"metadata": {"name": format!("{version}.{group}")}, "spec": {"group": group, "version": version,
        "groupPriorityMinimum": 100, "versionPriority": 100, "service": {"namespace": "default", "name": service, "port": port}}})
}

fn served_by(server: &ExtensionServer, group: &str, version: &str) -> Value {
    let mut object = api_service(group, version, "api", server.port);
    object["spec"]["caBundle"] = json!(server.ca_bundle);
    object
}

pub async fn has_reason(admin: &Client, name: &str, reason: &str) -> anyhow::Result<()> {
    eventually(&format!("{name} has the reason {reason}"), async || {
        let object = admin.get(&format!("{API_SERVICES}/{name}")).await?.json();
        Ok(object["status"]["conditions"][0]["reason"] == reason)
    })
    .await
}

pub async fn front_proxy_ca(admin: &Client) -> anyhow::Result<String> {
    answers(admin, AUTHENTICATION, 200).await?;
    let map = admin.get(AUTHENTICATION).await?.json();
    Ok(map["data"]["requestheader-client-ca-file"]
        .as_str()
        .unwrap()
        .to_owned())
}

/// Starts a server that trusts the published CA, and registers it for `ext.example.com/v1`.
async fn extend(admin: &Client) -> anyhow::Result<ExtensionServer> {
    let server = ExtensionServer::start(&front_proxy_ca(admin).await?).await?;
    register(admin, &server, "ext.example.com").await?;
    Ok(server)
}

/// Registers a server for version `v1` of a group, and waits until that is available.
pub async fn register(admin: &Client, server: &ExtensionServer, group: &str) -> anyhow::Result<()> {
    let service =
        json!({"metadata": {"name": "api"}, "spec": {"type": "ExternalName", "externalName": "127.0.0.1"}});
    create(admin, SERVICES, service).await?;
    create(admin, API_SERVICES, served_by(server, group, "v1")).await?;
    has_reason(admin, &format!("v1.{group}"), "Passed").await
}

/// The groups of aggregated discovery that end in `example.com`.
async fn discovered(admin: &Client) -> anyhow::Result<Vec<Value>> {
    let accept = [(
        "accept",
        "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
    )];
    let document = admin.send("GET", "/apis", &accept, "").await?.json();
    let mut groups = document["items"].as_array().unwrap().clone();
    groups.retain(|group| {
        group["metadata"]["name"]
            .as_str()
            .unwrap()
            .ends_with("example.com")
    });
    Ok(groups)
}

#[tokio::test]
async fn the_extension_sees_the_authenticated_user_and_no_credentials() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let _server = extend(&admin).await?;
    let headers = [
        ("x-remote-user", "forged"),
        ("x-remote-group", "forged"),
        ("x-remote-extra-scope", "forged"),
        ("authorization", "Bearer forged"),
        (
            "sec-websocket-protocol",
            "base64url.bearer.authorization.k8s.io.forged, v5",
        ),
        ("impersonate-user", "ann"),
        ("impersonate-uid", "7"),
        ("impersonate-group", "system:masters"),
        ("impersonate-extra-example.com%2fteam", "blue"),
    ];
    let path = format!("{THINGS}?dryRun=All");
    let seen = admin.send("POST", &path, &headers, "payload").await?.json();
    assert_eq!((&seen["uri"], &seen["body"]), (&json!(path), &json!("payload")));
    let seen = seen["headers"].to_string();
    assert!(
        !seen.contains("forged") && !seen.contains("impersonate"),
        "{seen}"
    );
    for expected in [
        "user: ann",
        "uid: 7",
        "group: system:masters",
        "extra-example.com%2fteam: blue",
    ] {
        assert!(seen.contains(&format!("x-remote-{expected}")), "{seen}");
    }
    let stranger = cluster.client(Some(&cluster.identity("bob", &[])?))?;
    assert_eq!(stranger.get(THINGS).await?.code, 403);
    assert_eq!(admin.get(&format!("{THINGS}/%2e%2e/other")).await?.code, 400);
    assert_eq!(admin.get(&format!("{THINGS}/redirect")).await?.code, 502);
    Ok(())
}

#[tokio::test]
async fn watches_and_upgrades_are_proxied() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let _server = extend(&admin).await?;
    let mut frames = Frames::open(&admin, &format!("{THINGS}?watch=true")).await?;
    assert_eq!(frames.next().await?, Some(json!({"type": "ADDED"})));
    let upgrade = [
        ("connection", "Upgrade"),
        ("upgrade", "echo"),
        ("x-remote-user", "forged"),
    ];
    let response = admin
        .open("GET", &format!("{THINGS}/a/echo"), &upgrade, "")
        .await?;
    assert_eq!(response.status(), 101);
    assert_eq!(response.headers()["seen-user"], "admin");
    let mut stream = TokioIo::new(hyper::upgrade::on(response).await?);
    stream.write_all(b"x").await?;
    assert_eq!(stream.read_u8().await?, b'x');
    Ok(())
}

#[tokio::test]
async fn discovery_follows_priorities_and_a_hanging_server_stalls_nothing() -> anyhow::Result<()> {
    let (_cluster, admin, _controllers) = cluster().await?;
    let server = extend(&admin).await?;
    let mut hangs = served_by(&server, "hangs.example.com", "v1");
    hangs["spec"]["groupPriorityMinimum"] = json!(200);
    let mut second = served_by(&server, "ext.example.com", "v2");
    second["spec"]["versionPriority"] = json!(50);
    create(&admin, API_SERVICES, hangs).await?;
    create(&admin, API_SERVICES, second).await?;

    let groups = discovered(&admin).await?;
    assert_eq!(
        groups[0]["versions"],
        json!([{"version": "v1", "freshness": "Stale"}])
    );
    let things = &groups[1]["versions"][0]["resources"][0];
    assert_eq!(things["verbs"], json!(["list"]));
    assert_eq!(
        things["responseKind"],
        json!({"group": "ext.example.com", "version": "v1", "kind": "Thing"})
    );
    assert_eq!(things["subresources"][0]["subresource"], "status");
    let group = admin.get("/apis/ext.example.com").await?.json();
    assert_eq!(group["preferredVersion"]["version"], "v1");
    assert_eq!(group["versions"][1]["version"], "v2");
    assert_eq!(
        admin.get("/apis/ext.example.com/v1").await?.json()["resources"][1]["name"],
        "things"
    );
    assert_eq!(admin.get("/apis/hangs.example.com/v1").await?.code, 503);

    create(
        &admin,
        "/api/v1/namespaces",
        json!({"metadata": {"name": "brief"}}),
    )
    .await?;
    admin.delete("/api/v1/namespaces/brief", &json!({})).await?;
    answers(&admin, "/api/v1/namespaces/brief", 404).await?;
    has_reason(&admin, "v1.hangs.example.com", "FailedDiscoveryCheck").await?;
    admin
        .delete(&format!("{API_SERVICES}/v1.hangs.example.com"), &json!({}))
        .await?;
    assert_eq!(discovered(&admin).await?.len(), 1);
    assert_eq!(admin.get("/apis/hangs.example.com/v1").await?.code, 404);
    Ok(())
}

#[tokio::test]
async fn the_condition_says_why_an_api_is_unavailable() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let server = extend(&admin).await?;
    create(
        &admin,
        SERVICES,
        json!({"metadata": {"name": "empty"}, "spec": {"ports": [{"port": 443}]}}),
    )
    .await?;
    let mut local = api_service("e.example.com", "v1", "", 443);
    local["spec"].as_object_mut().unwrap().remove("service");
    for (object, reason) in [
        (
            api_service("a.example.com", "v1", "absent", 443),
            "ServiceNotFound",
        ),
        (
            api_service("b.example.com", "v1", "empty", 444),
            "ServicePortError",
        ),
        (
            api_service("c.example.com", "v1", "empty", 443),
            "MissingEndpoints",
        ),
        (
            api_service("d.example.com", "v1", "api", server.port),
            "FailedDiscoveryCheck",
        ),
        (local, "Local"),
    ] {
        let created = create(&admin, API_SERVICES, object).await?;
        has_reason(&admin, created["metadata"]["name"].as_str().unwrap(), reason).await?;
    }
    let insecure = json!({"spec": {"insecureSkipTLSVerify": true}});
    admin
        .patch(&format!("{API_SERVICES}/v1.d.example.com"), MERGE, &insecure)
        .await?;
    has_reason(&admin, "v1.d.example.com", "Passed").await?;

    let refused = admin
        .post(API_SERVICES, &api_service("apps", "v1", "api", server.port))
        .await?;
    assert_eq!(refused.json()["details"]["causes"][0]["field"], "spec.service");
    Ok(())
}

#[tokio::test]
async fn new_keys_rotate_the_front_proxy_ca() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let _server = extend(&admin).await?;
    let before = front_proxy_ca(&admin).await?;
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem();
    cluster.server.registry().set_service_account_keys(&[key])?;
    // The extension still trusts only the old CA.
    assert_eq!(admin.get(THINGS).await?.code, 503);
    eventually("the new CA is published", async || {
        Ok(front_proxy_ca(&admin).await? != before)
    })
    .await
}

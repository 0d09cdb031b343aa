//! Requests whose outcome depends on time, order or the connection, which recorded answers cannot show.

use anyhow::Result;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use skiff_formats::json::text;

use crate::support::{Cluster, eventually};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn a_delete_with_a_bad_option_or_precondition_deletes_nothing() -> Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let path = format!("{CONFIG_MAPS}/a");
    admin
        .post(CONFIG_MAPS, &json!({"metadata": {"name": "a"}}))
        .await?;
    for (query, body, code) in [
        ("", r#"{"dryRun": ["all"]}"#, 422),
        ("dryRun=", "", 422),
        ("dryRun=All", "{}", 200),
        ("uid=other", "", 409),
        ("resourceVersion=1", "", 409),
        ("", r#"{"preconditions": {"uid": ""}}"#, 409),
    ] {
        let answer = admin
            .send("DELETE", &format!("{path}?{query}"), &[], body)
            .await?;
        assert_eq!(
            (answer.code, admin.get(&path).await?.code),
            (code, 200),
            "{query} {body}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn an_empty_namespace_in_the_path_lists_all_and_deletes_nothing() -> Result<()> {
    const PATH: &str = "/api/v1/namespaces//configmaps";
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let object = json!({"metadata": {"name": "configmaps"}});
    admin.post("/api/v1/namespaces", &object).await?;
    admin.post(CONFIG_MAPS, &object).await?;
    assert_eq!(admin.delete(PATH, &json!({})).await?.code, 405);
    assert_eq!(
        admin.get(PATH).await?.json()["items"][0]["metadata"]["name"],
        "configmaps"
    );
    assert_eq!(
        admin.get("/api/v1/namespaces/configmaps").await?.json()["status"]["phase"],
        "Active"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_services_fill_a_small_range() -> Result<()> {
    let cluster = Cluster::start_with_services("10.96.0.0/28").await?;
    let admin = cluster.admin()?;
    let service = json!({"metadata": {"generateName": "s"}, "spec": {"ports": [{"port": 1}]}});
    let creates = (0..10).map(|_| admin.post("/api/v1/namespaces/default/services", &service));
    let mut addresses = std::collections::BTreeSet::new();
    for answer in futures::future::try_join_all(creates).await? {
        assert_eq!(answer.code, 201, "{:?}", answer.body);
        assert!(addresses.insert(answer.json()["spec"]["clusterIP"].to_string()));
    }
    Ok(())
}

#[tokio::test]
async fn an_old_continue_token_expires_and_offers_another() -> Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let page = async |token: &str| {
        admin
            .get(&format!("/api/v1/namespaces?limit=1&continue={token}"))
            .await
    };
    let first = page("").await?.json();
    let fresh = text(&first, "metadata.continue");
    let mut token: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(fresh)?)?;
    token["since"] = token["since"].as_i64().map(|since| since - 600).into();
    let expired = page(&URL_SAFE_NO_PAD.encode(token.to_string())).await?;
    assert_eq!(expired.code, 410);
    let resumed = page(text(&expired.json(), "metadata.continue")).await?;
    assert_eq!(resumed.code, 200);
    assert_eq!(resumed.json()["items"], page(fresh).await?.json()["items"]);
    Ok(())
}

#[tokio::test]
async fn only_a_refusal_that_leaves_the_body_unread_announces_a_close() -> Result<()> {
    let cluster = Cluster::start().await?;
    let unread = cluster.client(None)?.post(CONFIG_MAPS, &json!({})).await?;
    assert_eq!(unread.headers["connection"], "close");
    let read = cluster.admin()?.post(CONFIG_MAPS, &json!({})).await?;
    assert_eq!((read.code, read.headers.get("connection")), (422, None));
    Ok(())
}

#[tokio::test]
async fn a_binding_is_checked_against_the_role_as_just_written() -> Result<()> {
    const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";
    const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let tenant = cluster.client(Some(&cluster.identity("tenant", &[])?))?;
    let role = |name: &str, resource: &str| json!({"metadata": {"name": name}, "rules": [{"apiGroups": ["*"], "resources": [resource], "verbs": ["*"]}]});
    let binding = |name: &str| json!({"metadata": {"name": name}, "roleRef": {"kind": "Role", "name": name}, "subjects": [{"kind": "User", "name": "tenant"}]});
    admin.post(ROLES, &role("own", "rolebindings")).await?;
    admin.post(BINDINGS, &binding("own")).await?;
    eventually("the tenant's role", async || {
        Ok(tenant.get(BINDINGS).await?.code == 200)
    })
    .await?;
    for (name, resource, code) in [("held", "rolebindings", 201), ("wider", "secrets", 403)] {
        admin.post(ROLES, &role(name, resource)).await?;
        assert_eq!(tenant.post(BINDINGS, &binding(name)).await?.code, code);
    }
    Ok(())
}

#[tokio::test]
async fn a_later_limit_range_does_not_hold_a_deleted_claim() -> Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let claim = json!({"metadata": {"name": "a"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}}});
    admin.post(claims, &claim).await?;
    let range = json!({"metadata": {"name": "a"}, "spec": {"limits": [{"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}}]}});
    admin
        .post("/api/v1/namespaces/default/limitranges", &range)
        .await?;
    let path = format!("{claims}/a");
    let release = json!({"metadata": {"finalizers": null}});
    assert_eq!(admin.patch(&path, "merge-patch+json", &release).await?.code, 403);
    admin.delete(&path, &json!({})).await?;
    assert_eq!(admin.patch(&path, "merge-patch+json", &release).await?.code, 200);
    Ok(())
}

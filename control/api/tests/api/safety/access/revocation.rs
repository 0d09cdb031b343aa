//! The changes that end a ServiceAccount token.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::{Client, Cluster, DEFAULT, MERGE, cluster, create, named, pod, token};
use crate::support::put_raw;

async fn is_valid(cluster: &Cluster, token: &str) -> anyhow::Result<bool> {
    let bearer = format!("Bearer {token}");
    let anonymous = cluster.client(None)?;
    let answer = anonymous
        .send("GET", "/api", &[("authorization", &bearer)], "")
        .await?;
    assert!([200, 401].contains(&answer.code), "{:?}", answer.body);
    Ok(answer.code == 200)
}

/// Patches a token Secret, and returns the token that it has afterwards.
async fn patch_secret(admin: &Client, name: &str, patch: Value) -> anyhow::Result<String> {
    let secret = admin
        .patch(&format!("{DEFAULT}/secrets/{name}"), MERGE, &patch)
        .await?
        .json();
    Ok(String::from_utf8(
        STANDARD.decode(secret["data"]["token"].as_str().unwrap())?,
    )?)
}

/// Creates a token Secret of the account `default`, and returns its token.
async fn token_secret(admin: &Client, name: &str) -> anyhow::Result<String> {
    let account = admin
        .get(&format!("{DEFAULT}/serviceaccounts/default"))
        .await?
        .json();
    let secret = json!({"type": "kubernetes.io/service-account-token",
        "metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": "default"}}});
    create(admin, &format!("{DEFAULT}/secrets"), secret).await?;
    let uid = json!({"kubernetes.io/service-account.uid": account["metadata"]["uid"]});
    patch_secret(admin, name, json!({"metadata": {"annotations": uid}})).await
}

/// Deletes an object that a finalizer holds.
async fn begin_deletion(admin: &Client, path: &str) -> anyhow::Result<()> {
    let hold = json!({"metadata": {"finalizers": ["example.com/hold"]}});
    assert_eq!(admin.patch(path, MERGE, &hold).await?.code, 200);
    admin.delete(path, &json!({})).await?;
    assert!(admin.get(path).await?.json()["metadata"]["deletionTimestamp"].is_string());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_token_of_a_secret_ends_at_once_with_its_replacement_or_a_deletion() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let first = token_secret(&admin, "replaced").await?;
    let held = token_secret(&admin, "held").await?;
    let reference = json!({"apiVersion": "v1", "kind": "Secret", "name": "held"});
    let requested = token(&admin, json!({"boundObjectRef": reference})).await?;
    for token in [&first, &held, &requested] {
        assert!(is_valid(&cluster, token).await?);
    }

    let second = patch_secret(&admin, "replaced", json!({"stringData": {"token": "revoked"}})).await?;
    assert!(!is_valid(&cluster, &first).await?);
    assert!(is_valid(&cluster, &second).await?);

    begin_deletion(&admin, &format!("{DEFAULT}/secrets/held")).await?;
    assert!(!is_valid(&cluster, &held).await?);
    begin_deletion(&admin, &format!("{DEFAULT}/serviceaccounts/default")).await?;
    assert!(!is_valid(&cluster, &second).await?);
    assert!(
        is_valid(&cluster, &requested).await?,
        "a bound token has a minute"
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_token_ends_a_minute_after_the_deletion_of_one_of_its_objects() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    create(&admin, &format!("{DEFAULT}/pods"), pod("p", json!({}))).await?;
    create(&admin, &format!("{DEFAULT}/secrets"), named("s")).await?;
    create(&admin, "/api/v1/nodes", named("n")).await?;
    let bound =
        |kind: &str, name: &str| json!({"boundObjectRef": {"apiVersion": "v1", "kind": kind, "name": name}});
    for (spec, path, key) in [
        (bound("Pod", "p"), format!("{DEFAULT}/pods/p"), "pods/default/p"),
        (
            bound("Secret", "s"),
            format!("{DEFAULT}/secrets/s"),
            "secrets/default/s",
        ),
        (bound("Node", "n"), "/api/v1/nodes/n".to_owned(), "nodes//n"),
        (
            json!({}),
            format!("{DEFAULT}/serviceaccounts/default"),
            "serviceaccounts/default/default",
        ),
    ] {
        let token = token(&admin, spec).await?;
        let mut object = admin.get(&path).await?.json();
        for (age, is_expected) in [(0, true), (62, false)] {
            let deleted = jiff::Timestamp::from_second(jiff::Timestamp::now().as_second() - age)?;
            object["metadata"]["deletionTimestamp"] = json!(deleted.to_string());
            put_raw(
                &cluster.store,
                &format!("/registry/core/{key}"),
                object.to_string(),
            )
            .await?;
            assert_eq!(is_valid(&cluster, &token).await?, is_expected, "{key} {age}");
        }
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_rotation_leaves_a_secrets_token_valid_but_revives_no_replaced_one() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let old_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem();
    let new_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem();
    let registry = cluster.server.registry();
    registry.set_service_account_keys(std::slice::from_ref(&old_key))?;
    let replace = || patch_secret(&admin, "s", json!({"data": {"token": null}}));
    let replaced = token_secret(&admin, "s").await?;
    let before = replace().await?;

    registry.set_service_account_keys(&[new_key, old_key])?;
    let after = patch_secret(&admin, "s", json!({"metadata": {"labels": {"a": "b"}}})).await?;
    assert_ne!(after, before);
    for (token, is_expected) in [(&replaced, false), (&before, true), (&after, true)] {
        assert_eq!(is_valid(&cluster, token).await?, is_expected);
    }
    replace().await?;
    assert!(!is_valid(&cluster, &before).await? && !is_valid(&cluster, &after).await?);
    cluster.stop().await;
    Ok(())
}

//! The real controllers over a store with unreadable objects.

use serde_json::{Value, json};

use super::{
    DEFAULT, MERGE, cluster, create, named,
    unreadable::{Damage, damage},
};
use crate::{
    in_process::{answers, start_controllers},
    support::eventually,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_is_emptied_even_if_it_or_its_content_is_unreadable() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    for namespace in ["sound", "damaged"] {
        create(&admin, "/api/v1/namespaces", named(namespace)).await?;
        for (resource, how) in [
            ("configmaps", Damage::TooDeep),
            ("secrets", Damage::LostKey),
            ("serviceaccounts", Damage::Binary),
        ] {
            create(
                &admin,
                &format!("/api/v1/namespaces/{namespace}/{resource}"),
                named("x"),
            )
            .await?;
            damage(&cluster, &format!("core/{resource}/{namespace}/x"), how).await?;
        }
    }
    damage(&cluster, "core/namespaces//damaged", Damage::Binary).await?;
    let _controllers = start_controllers(&cluster);
    for namespace in ["sound", "damaged"] {
        let path = format!("/api/v1/namespaces/{namespace}");
        assert_eq!(admin.delete(&path, &json!({})).await?.code, 200);
        answers(&admin, &path, 404).await?;
        for resource in ["configmaps", "secrets", "serviceaccounts"] {
            assert_eq!(admin.get(&format!("{path}/{resource}/x")).await?.code, 404);
        }
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dependents_of_an_unreadable_owner_stay_until_it_is_deleted() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let maps = format!("{DEFAULT}/configmaps");
    let owned = |name: &str, owner: &str, uid: &Value| json!({"metadata": {"name": name, "ownerReferences": [{"apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": uid}]}});
    // Owners that have an owner are in the collector's graph; it asks the API about others.
    let root = create(&admin, &maps, named("root")).await?;
    for name in ["before", "after"] {
        let owner = create(&admin, &maps, owned(name, "root", &root["metadata"]["uid"])).await?;
        create(
            &admin,
            &maps,
            owned(&format!("of-{name}"), name, &owner["metadata"]["uid"]),
        )
        .await?;
    }
    let collects = async |name: &str| {
        create(&admin, &maps, owned(name, "nobody", &json!("gone"))).await?;
        answers(&admin, &format!("{maps}/{name}"), 404).await
    };
    damage(&cluster, "core/configmaps/default/before", Damage::TooDeep).await?;
    let _controllers = start_controllers(&cluster);
    collects("first").await?;
    damage(&cluster, "core/configmaps/default/after", Damage::Binary).await?;
    collects("second").await?;
    for name in ["before", "after"] {
        let dependent = format!("{maps}/of-{name}");
        assert_eq!(admin.get(&dependent).await?.code, 200);
        assert_eq!(
            admin.delete(&format!("{maps}/{name}"), &json!({})).await?.code,
            200
        );
        answers(&admin, &dependent, 404).await?;
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_pod_is_replaced() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let _controllers = start_controllers(&cluster);
    let labels = json!({"a": "b"});
    let set = json!({"metadata": {"name": "r"}, "spec": {"selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}});
    create(&admin, "/apis/apps/v1/namespaces/default/replicasets", set).await?;
    for _ in 0..2 {
        let mut name = Value::Null;
        eventually("there is a readable pod", async || {
            name = admin
                .get(&format!("{DEFAULT}/pods"))
                .await?
                .json()
                .pointer("/items/0/metadata/name")
                .cloned()
                .unwrap_or_default();
            Ok(name.is_string())
        })
        .await?;
        damage(
            &cluster,
            &format!("core/pods/default/{}", name.as_str().unwrap()),
            Damage::Truncated,
        )
        .await?;
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recount_does_not_free_the_quota_of_an_unreadable_pod() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let container = json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}});
    let pod = json!({"metadata": {"name": "bad"}, "spec": {"containers": [container]}});
    create(&admin, &format!("{DEFAULT}/pods"), pod).await?;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"requests.cpu": "1"}}});
    create(&admin, &format!("{DEFAULT}/resourcequotas"), quota).await?;
    let path = format!("{DEFAULT}/resourcequotas/q");
    let used = async |name: &str| anyhow::Ok(admin.get(&path).await?.json()["status"]["used"][name].clone());
    let _controllers = start_controllers(&cluster);
    eventually("the pod is counted", async || {
        Ok(used("requests.cpu").await? == "1")
    })
    .await?;

    damage(&cluster, "core/pods/default/bad", Damage::WrongType).await?;
    let another_limit = json!({"spec": {"hard": {"secrets": "1"}}});
    assert_eq!(admin.patch(&path, MERGE, &another_limit).await?.code, 200);
    eventually("the recount", async || Ok(used("secrets").await? == "0")).await?;
    assert_eq!(used("requests.cpu").await?, "1");

    assert_eq!(
        admin
            .delete(&format!("{DEFAULT}/pods/bad"), &json!({}))
            .await?
            .code,
        200
    );
    eventually("the quota is freed", async || {
        Ok(used("requests.cpu").await? == "0")
    })
    .await?;
    cluster.stop().await;
    Ok(())
}

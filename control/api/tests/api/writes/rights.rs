//! Authorization of writes.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::{Value, json};
use skiff_api::NODE_KEY;

use super::{DEFAULT, pod, service_account};
use crate::support::{Cluster, Frames};

/// A node is revoked by its key.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_renews_its_certificate_with_the_key_that_it_has() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let identity = cluster.identity("system:node:n1", &["system:nodes"])?;
    let node = cluster.client(Some(&identity))?;
    let der = CertificateDer::from_pem_slice(identity.certificate_pem.as_bytes())?;
    let own = skiff_auth::authn::key_hash(&der);
    let renewed = node.post("/skiff/v1/renew", &json!({"csr": own})).await?;
    assert_eq!(renewed.json()["certificate"], "certificate of n1");
    let other = node.post("/skiff/v1/renew", &json!({"csr": "another"})).await?;
    assert_eq!(other.code, 400, "{:?}", other.body);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn service_account_tokens_open_what_roles_allow() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    service_account(&client).await?;
    let request = json!({"spec": {"expirationSeconds": 600}});
    let made = client
        .post(&format!("{DEFAULT}/serviceaccounts/default/token"), &request)
        .await?;
    assert_eq!(made.code, 201, "{:?}", made.body);
    let token = made.json()["status"]["token"].as_str().unwrap().to_owned();
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str())];
    let anonymous = cluster.client(None)?;
    let path = format!("{DEFAULT}/configmaps");
    assert_eq!(anonymous.send("GET", &path, &headers, "").await?.code, 403);
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let role = json!({"metadata": {"name": "r"},
        "rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["list"]}]});
    let binding = json!({"metadata": {"name": "r"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "r"},
        "subjects": [{"kind": "ServiceAccount", "name": "default", "namespace": "default"}]});
    assert_eq!(client.post(&format!("{rbac}/roles"), &role).await?.code, 201);
    assert_eq!(
        client.post(&format!("{rbac}/rolebindings"), &binding).await?.code,
        201
    );
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(10);
    while anonymous.send("GET", &path, &headers, "").await?.code != 200 {
        anyhow::ensure!(
            tokio::time::Instant::now() < deadline,
            "the role never took effect"
        );
        tokio::task::yield_now().await;
    }
    let review = json!({"spec": {"token": token}});
    let reviewed = client
        .post("/apis/authentication.k8s.io/v1/tokenreviews", &review)
        .await?
        .json();
    assert_eq!(reviewed["status"]["authenticated"], true);
    assert_eq!(
        reviewed["status"]["user"]["username"],
        "system:serviceaccount:default:default"
    );
    let asked = json!({"spec": {"resourceAttributes": {"verb": "list", "resource": "configmaps", "namespace": "default"}}});
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let json_type = ("content-type", "application/json");
    let answer = anonymous
        .send("POST", path, &[headers[0], json_type], asked.to_string())
        .await?;
    assert_eq!(answer.json()["status"]["allowed"], true, "{:?}", answer.body);
    // The account cannot grant permissions that it does not hold.
    let editor = json!({"metadata": {"name": "e"}, "rules": [
        {"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles"], "verbs": ["create"]}]});
    client.post(&format!("{rbac}/roles"), &editor).await?;
    let mut more = binding.clone();
    more["metadata"]["name"] = json!("e");
    more["roleRef"]["name"] = json!("e");
    client.post(&format!("{rbac}/rolebindings"), &more).await?;
    let grant = json!({"metadata": {"name": "g"}, "rules": [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}]});
    let refused = loop {
        let refused = anonymous
            .send(
                "POST",
                &format!("{rbac}/roles"),
                &[headers[0], json_type],
                grant.to_string(),
            )
            .await?;
        if !refused.json()["message"]
            .as_str()
            .unwrap()
            .contains("cannot create resource")
        {
            break refused;
        }
        anyhow::ensure!(
            tokio::time::Instant::now() < deadline,
            "the role never took effect"
        );
    };
    assert_eq!(refused.code, 403);
    assert!(
        refused.json()["message"]
            .as_str()
            .unwrap()
            .contains("is attempting to grant RBAC permissions not currently held")
    );
    client
        .delete(&format!("{DEFAULT}/serviceaccounts/default"), &json!({}))
        .await?;
    assert_eq!(
        anonymous
            .send("GET", &format!("{DEFAULT}/configmaps"), &headers, "")
            .await?
            .code,
        401
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_that_is_noted_to_be_of_an_account_holds_its_token() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    service_account(&admin).await?;
    let uid = admin
        .get(&format!("{DEFAULT}/serviceaccounts/default"))
        .await?
        .json()["metadata"]["uid"]
        .clone();
    let secrets = format!("{DEFAULT}/secrets");
    let secret = json!({"type": "kubernetes.io/service-account-token",
        "metadata": {"name": "s", "annotations": {"kubernetes.io/service-account.name": "default"}}});
    assert_eq!(admin.post(&secrets, &secret).await?.code, 201);
    let path = format!("{secrets}/s");
    let note = async |uid: &Value| {
        let note = json!({"metadata": {"annotations": {"kubernetes.io/service-account.uid": uid}}});
        let patched = admin.patch(&path, "merge-patch+json", &note).await?.json();
        anyhow::Ok(patched["data"]["token"].as_str().map(str::to_owned))
    };
    assert_eq!(note(&json!("another")).await?, None);
    let token = note(&uid).await?.expect("a token");
    let anonymous = cluster.client(None)?;
    let bearer = format!("Bearer {}", String::from_utf8(STANDARD.decode(&token)?)?);
    let headers = [("authorization", bearer.as_str())];
    assert_eq!(anonymous.send("GET", &secrets, &headers, "").await?.code, 403);
    // The token stays until it is removed.
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    let same = admin.patch(&path, "merge-patch+json", &label).await?.json();
    assert_eq!(same["data"]["token"], token);
    let without = json!({"data": {"token": null}});
    let next = admin.patch(&path, "merge-patch+json", &without).await?.json();
    assert!(next["data"]["token"].is_string() && next["data"]["token"] != token);
    admin.delete(&path, &json!({})).await?;
    assert_eq!(anonymous.send("GET", &secrets, &headers, "").await?.code, 401);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_request_with_another_accounts_uid_is_a_conflict() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    service_account(&admin).await?;
    let path = format!("{DEFAULT}/serviceaccounts/default");
    let own = admin.get(&path).await?.json()["metadata"]["uid"].clone();
    for (uid, code) in [(own, 201), (json!(""), 201), (json!("earlier"), 409)] {
        let request = json!({"metadata": {"uid": uid}, "spec": {}});
        let answer = admin.post(&format!("{path}/token"), &request).await?;
        assert_eq!(answer.code, code, "{uid}: {:?}", answer.body);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_ends_with_what_it_is_bound_to() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    service_account(&admin).await?;
    let anonymous = cluster.client(None)?;
    for (kind, path) in [
        ("Node", "/api/v1/nodes"),
        ("Secret", &format!("{DEFAULT}/secrets")),
    ] {
        let made = admin.post(path, &json!({"metadata": {"name": "x"}})).await?;
        assert_eq!(made.code, 201, "{:?}", made.body);
        let bound = json!({"spec": {"boundObjectRef": {"kind": kind, "apiVersion": "v1", "name": "x"}}});
        let token = admin
            .post(&format!("{DEFAULT}/serviceaccounts/default/token"), &bound)
            .await?;
        let bearer = format!("Bearer {}", token.json()["status"]["token"].as_str().unwrap());
        let headers = [("authorization", bearer.as_str())];
        let pods = format!("{DEFAULT}/pods");
        assert_eq!(
            anonymous.send("GET", &pods, &headers, "").await?.code,
            403,
            "{kind}"
        );
        admin.delete(&format!("{path}/x"), &json!({})).await?;
        assert_eq!(
            anonymous.send("GET", &pods, &headers, "").await?.code,
            401,
            "{kind}"
        );
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_may_do_what_nodes_do() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    service_account(&admin).await?;
    let node = cluster.client(Some(&cluster.identity("system:node:n1", &["system:nodes"])?))?;
    let made = node
        .post("/api/v1/nodes", &json!({"metadata": {"name": "n1"}}))
        .await?;
    assert_eq!(made.code, 201, "{:?}", made.body);
    // A node cannot choose the key in its annotation.
    let key = made.json()["metadata"]["annotations"][NODE_KEY].clone();
    assert!(key.is_string(), "{:?}", made.body);
    let other = json!({"metadata": {"annotations": {NODE_KEY: "another"}}});
    let same = node.patch("/api/v1/nodes/n1", "merge-patch+json", &other).await?;
    assert_eq!(same.json()["metadata"]["annotations"][NODE_KEY], key);
    for forged in [other, json!({"metadata": {"annotations": null}})] {
        let same = node
            .patch("/api/v1/nodes/n1/status", "merge-patch+json", &forged)
            .await?;
        assert_eq!(same.json()["metadata"]["annotations"][NODE_KEY], key);
    }
    assert_eq!(
        node.post("/api/v1/nodes", &json!({"metadata": {"name": "n2"}}))
            .await?
            .code,
        403
    );
    admin
        .post(
            &format!("{DEFAULT}/secrets"),
            &json!({"metadata": {"name": "mine"}}),
        )
        .await?;
    admin
        .post(
            &format!("{DEFAULT}/secrets"),
            &json!({"metadata": {"name": "other"}}),
        )
        .await?;
    let mut tenant = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "a"}}});
    let labelled = node
        .patch("/api/v1/nodes/n1", "merge-patch+json", &tenant)
        .await?;
    assert_eq!(labelled.code, 200);
    tenant["metadata"]["labels"]["a.node-restriction.kubernetes.io/tenant"] = json!("b");
    let refused = node
        .patch("/api/v1/nodes/n1", "merge-patch+json", &tenant)
        .await?;
    assert_eq!(refused.code, 403);
    let mut pod = pod("p");
    pod["spec"]["nodeName"] = json!("n1");
    // A node could read every object that a pod it created refers to.
    let mut own = pod.clone();
    own["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    assert_eq!(node.post(&format!("{DEFAULT}/pods"), &own).await?.code, 403);
    pod["spec"]["volumes"] = json!([{"name": "v", "secret": {"secretName": "mine"}}]);
    let made = admin.post(&format!("{DEFAULT}/pods"), &pod).await?;
    assert_eq!(made.code, 201, "{:?}", made.body);
    let made = made.json();
    assert_eq!(node.get(&format!("{DEFAULT}/secrets/mine")).await?.code, 200);
    assert_eq!(
        node.get(&format!("{DEFAULT}/secrets?fieldSelector=metadata.name%3Dmine"))
            .await?
            .code,
        200
    );
    assert_eq!(node.get(&format!("{DEFAULT}/secrets/other")).await?.code, 403);
    let everywhere = node
        .get("/api/v1/secrets?fieldSelector=metadata.name%3Dmine")
        .await?;
    assert_eq!(everywhere.code, 403);
    let bound = json!({"spec": {"expirationSeconds": 3607, "boundObjectRef": {"kind": "Pod", "apiVersion": "v1",
        "name": "p", "uid": made["metadata"]["uid"]}}});
    let token = node
        .post(&format!("{DEFAULT}/serviceaccounts/default/token"), &bound)
        .await?;
    assert_eq!(token.code, 201, "{:?}", token.body);
    let unbound = node
        .post(
            &format!("{DEFAULT}/serviceaccounts/default/token"),
            &json!({"spec": {}}),
        )
        .await?;
    assert_eq!(unbound.code, 403);
    let status = json!({"status": {"phase": "Running"}});
    let path = format!("{DEFAULT}/pods/p/status");
    assert_eq!(node.patch(&path, "merge-patch+json", &status).await?.code, 200);
    let stranger = cluster.client(Some(&cluster.identity("system:node:n2", &["system:nodes"])?))?;
    assert_eq!(
        stranger.patch(&path, "merge-patch+json", &status).await?.code,
        403
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_is_relabelled_by_those_who_hold_it() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let user = cluster.client(Some(&cluster.identity("bob", &[])?))?;
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let role = |name: &str, group: &str, resource: &str| {
        json!({"metadata": {"name": name},
            "rules": [{"apiGroups": [group], "resources": [resource], "verbs": ["get", "patch"]}]})
    };
    for role in [
        role("editor", "rbac.authorization.k8s.io", "clusterroles"),
        role("strong", "", "secrets"),
    ] {
        assert_eq!(
            admin.post(&format!("{rbac}/clusterroles"), &role).await?.code,
            201
        );
    }
    let binding = json!({"metadata": {"name": "b"}, "subjects": [{"kind": "User", "name": "bob"}],
        "roleRef": {"kind": "ClusterRole", "name": "editor"}});
    let bound = admin
        .post(&format!("{rbac}/clusterrolebindings"), &binding)
        .await?;
    assert_eq!(bound.code, 201, "{:?}", bound.body);
    // The loop waits until the policy has caught up with the write.
    while user.get(&format!("{rbac}/clusterroles/editor")).await?.code == 403 {
        tokio::task::yield_now().await;
    }
    let label = json!({"metadata": {"labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}}});
    let finalizer = json!({"metadata": {"finalizers": ["example.com/a"]}});
    for (name, patch, code) in [
        ("strong", &label, 403),
        ("strong", &finalizer, 200),
        ("editor", &label, 200),
        // An aggregated role gains whatever other roles come to hold.
        ("view", &label, 403),
    ] {
        let path = format!("{rbac}/clusterroles/{name}");
        let answer = user.patch(&path, "merge-patch+json", patch).await?;
        assert_eq!(answer.code, code, "{name}: {:?}", answer.body);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_gets_by_a_detour_what_no_role_allows() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let user = cluster.client(Some(&cluster.identity("bob", &[])?))?;
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let rules = json!([
        {"apiGroups": [""], "resources": ["services"], "verbs": ["get", "update"]},
        {"apiGroups": [""], "resources": ["namespaces"], "verbs": ["get", "watch"]},
        {"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["rolebindings"], "verbs": ["create"]},
    ]);
    let role = json!({"metadata": {"name": "r"}, "rules": rules});
    assert_eq!(admin.post(&format!("{rbac}/roles"), &role).await?.code, 201);
    let binding = |name: &str, role: &str| {
        json!({"metadata": {"name": name}, "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": role},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "bob"}]})
    };
    let bound = admin
        .post(&format!("{rbac}/rolebindings"), &binding("b", "r"))
        .await?;
    assert_eq!(bound.code, 201, "{:?}", bound.body);
    // The loop waits until the policy has caught up with the write.
    while user.get(&format!("{DEFAULT}/services/none")).await?.code == 403 {
        tokio::task::yield_now().await;
    }

    // The permission to update does not allow a create.
    let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}});
    assert_eq!(
        user.put(&format!("{DEFAULT}/services/s"), &service).await?.code,
        403
    );
    // A role that does not exist yet could come to allow anything.
    let later = user
        .post(&format!("{rbac}/rolebindings"), &binding("c", "later"))
        .await?;
    assert_eq!(
        (later.code, later.json()["reason"].clone()),
        (404, json!("NotFound"))
    );
    // A permission in one namespace does not cover all namespaces.
    let mut watch = Frames::open(&user, "/api/v1/namespaces/default?watch=true&timeoutSeconds=1").await?;
    while let Some(event) = watch.next().await? {
        assert_eq!(event["object"]["metadata"]["name"], "default");
    }
    cluster.stop().await;
    Ok(())
}

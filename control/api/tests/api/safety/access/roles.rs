//! The special verbs of RBAC, and the default roles.

use serde_json::{Value, json};

use super::{Cluster, DEFAULT, MERGE, RBAC, access, allow, cluster, create, eventually, refusal, rule, user};

const GROUP: &str = "rbac.authorization.k8s.io";

#[tokio::test(flavor = "multi_thread")]
async fn escalate_and_bind_let_a_user_grant_what_they_do_not_hold() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let ann = user(&cluster, "ann")?;
    allow(&admin, "ann", &[rule("create", GROUP, "*", &[])]).await?;
    let role = json!({"metadata": {"name": "r"}, "rules": [rule("get", "", "secrets", &[])]});
    let binding = json!({"metadata": {"name": "b"}, "roleRef": {"kind": "ClusterRole", "name": "r"},
        "subjects": [{"kind": "User", "name": "bob"}]});
    for (verb, plural, object) in [
        ("escalate", "clusterroles", role),
        ("bind", "clusterrolebindings", binding),
    ] {
        let path = format!("{RBAC}/{plural}");
        allow(&admin, "ann", &[rule(verb, GROUP, "clusterroles", &["other"])]).await?;
        assert!(
            refusal(&ann.post(&path, &object).await?).contains("not currently held"),
            "{verb}"
        );
        allow(&admin, "ann", &[rule(verb, GROUP, "clusterroles", &["r"])]).await?;
        create(&ann, &path, object).await?;
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_labelled_role_joins_the_default_role_that_it_names() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let names = ["view", "edit", "admin"];
    for name in names {
        let role = json!({"metadata": {"name": format!("for-{name}"), "labels": {format!("{GROUP}/aggregate-to-{name}"): "true"}},
            "rules": [rule("get", "example.com", name, &[])]});
        create(&admin, &format!("{RBAC}/clusterroles"), role).await?;
        let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "name": name}]});
        create(&admin, &format!("{RBAC}/clusterrolebindings"), binding).await?;
    }
    allow(&admin, "nobody", &[]).await?;
    for (rank, user) in names.iter().enumerate() {
        for (needed, resource) in names.iter().enumerate() {
            let asked = json!({"verb": "get", "group": "example.com", "resource": resource});
            let status = access(&admin, json!({"user": user, "resourceAttributes": asked})).await?;
            assert_eq!(status["allowed"], rank >= needed, "{user} {resource}");
        }
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_restores_the_default_roles_that_have_not_opted_out() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let restored = format!("{RBAC}/clusterroles/system:discovery");
    let kept = format!("{RBAC}/clusterroles/system:basic-user");
    let original = admin.get(&restored).await?.json();
    assert_eq!(
        original["metadata"]["labels"]["kubernetes.io/bootstrapping"],
        "rbac-defaults"
    );
    for (path, autoupdate) in [(&restored, "true"), (&kept, "false")] {
        let annotations = json!({"rbac.authorization.kubernetes.io/autoupdate": autoupdate});
        let emptied = json!({"metadata": {"annotations": annotations}, "rules": null});
        assert_eq!(
            admin.patch(path, MERGE, &emptied).await?.json()["rules"],
            Value::Null
        );
    }
    let second = Cluster::start_over(&cluster.store).await?;
    let there = second.admin()?;
    eventually(
        "it is ready",
        async || Ok(there.get("/readyz").await?.code == 200),
    )
    .await?;
    assert_eq!(there.get(&restored).await?.json()["rules"], original["rules"]);
    assert_eq!(there.get(&kept).await?.json()["rules"], Value::Null);
    second.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_into_a_pod_needs_the_verb_create_even_as_a_get() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let ann = user(&cluster, "ann")?;
    for subresource in ["exec", "attach", "portforward"] {
        let path = format!("{DEFAULT}/pods/absent/{subresource}");
        let resource = format!("pods/{subresource}");
        allow(&admin, "ann", &[rule("get", "", &resource, &[])]).await?;
        assert!(
            refusal(&ann.get(&path).await?).contains("cannot create"),
            "{subresource}"
        );
        allow(&admin, "ann", &[rule("create", "", &resource, &[])]).await?;
        assert_eq!(ann.get(&path).await?.code, 404, "{subresource}");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_removes_the_excess_of_earlier_releases_and_keeps_an_administrators_rules()
-> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let path = format!("{RBAC}/clusterroles/system:kube-scheduler");
    let leases = |verbs: &[&str]| json!({"verbs": verbs, "apiGroups": ["coordination.k8s.io"], "resources": ["leases"]});
    let of_release = leases(&[
        "get",
        "list",
        "watch",
        "create",
        "delete",
        "deletecollection",
        "patch",
        "update",
    ]);
    let of_administrator = leases(&["get"]);
    let stored = json!({"rules": [of_release, of_administrator]});
    assert_eq!(admin.patch(&path, MERGE, &stored).await?.code, 200);
    let second = Cluster::start_over(&cluster.store).await?;
    let there = second.admin()?;
    eventually(
        "it is ready",
        async || Ok(there.get("/readyz").await?.code == 200),
    )
    .await?;
    allow(&there, "nobody", &[]).await?;
    for (verb, name, is_allowed) in [
        ("update", "kube-scheduler", true),
        ("get", "operator", true),
        ("update", "operator", false),
        ("delete", "kube-scheduler", false),
    ] {
        let asked = json!({"verb": verb, "group": "coordination.k8s.io", "resource": "leases",
            "namespace": "default", "name": name});
        let status = access(
            &there,
            json!({"user": "system:kube-scheduler", "resourceAttributes": asked}),
        )
        .await?;
        assert_eq!(status["allowed"], is_allowed, "{verb} {name}");
    }
    second.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_roles_grant_what_those_of_kubernetes_do() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    for name in ["view", "edit"] {
        let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "name": name}]});
        create(&admin, &format!("{RBAC}/clusterrolebindings"), binding).await?;
    }
    allow(&admin, "nobody", &[]).await?;
    let scheduler = "system:kube-scheduler";
    let manager = "system:kube-controller-manager";
    let accounts = "system:serviceaccount:kube-system:service-account-controller";
    for (user, verb, group, resource, is_allowed) in [
        ("view", "list", "events.k8s.io", "events", true),
        ("view", "create", "events.k8s.io", "events", false),
        ("edit", "create", "events.k8s.io", "events", true),
        (
            accounts,
            "list",
            "certificates.k8s.io",
            "clustertrustbundles",
            true,
        ),
        (accounts, "get", "", "secrets", false),
        (scheduler, "watch", "resource.k8s.io", "devicetaintrules", true),
        (scheduler, "watch", "", "configmaps", false),
        (manager, "create", "", "namespaces", false),
        (
            manager,
            "deletecollection",
            "coordination.k8s.io",
            "leases",
            false,
        ),
    ] {
        let asked = json!({"verb": verb, "group": group, "resource": resource, "namespace": "kube-system"});
        let groups = Vec::from_iter((user == accounts).then_some("system:serviceaccounts"));
        let status = access(
            &admin,
            json!({"user": user, "groups": groups, "resourceAttributes": asked}),
        )
        .await?;
        assert_eq!(status["allowed"], is_allowed, "{user} {verb} {resource}");
    }
    cluster.stop().await;
    Ok(())
}

//! Pod Security treats `image: bundle:///…` as a hostPath volume on every way into a pod, and trusts
//! `hostUsers: false` only where it has an effect.

use serde_json::json;

use super::{
    DEFAULT, MERGE, cluster, create,
    unreadable::{Damage, damage},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_bundle_is_admitted_only_where_host_paths_are() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let pods = format!("{DEFAULT}/pods");
    let bundle = json!([{"name": "c", "image": "bundle:///srv/app"}]);
    let pod =
        |name: &str, containers| json!({"metadata": {"name": name}, "spec": {"containers": containers}});
    create(&admin, &pods, pod("privileged", bundle.clone())).await?;
    create(&admin, &pods, pod("p", json!([{"name": "c", "image": "i"}]))).await?;
    for version in ["v1.0", "latest"] {
        let labels = json!({"metadata": {"labels": {
            "pod-security.kubernetes.io/enforce": "baseline",
            "pod-security.kubernetes.io/enforce-version": version,
            "pod-security.kubernetes.io/warn": "baseline",
        }}});
        let labelled = admin.patch(DEFAULT, MERGE, &labels).await?;
        assert!(labelled.warnings().contains("privileged: hostPath images"));
        let repeated = admin.patch(DEFAULT, MERGE, &labels).await?;
        assert_eq!(repeated.warnings(), "");
        let image = json!({"spec": {"containers": bundle}});
        let debug = json!({"spec": {"ephemeralContainers": [{"name": "d", "image": "bundle:///"}]}});
        let strategic = "strategic-merge-patch+json";
        for refused in [
            admin.post(&pods, &pod("new", bundle.clone())).await?,
            admin.patch(&format!("{pods}/p"), strategic, &image).await?,
            admin
                .patch(&format!("{pods}/p/ephemeralcontainers"), strategic, &debug)
                .await?,
        ] {
            assert_eq!(refused.code, 403, "{:?}", refused.body);
            assert!(
                refused.json()["message"]
                    .as_str()
                    .unwrap()
                    .contains("hostPath images")
            );
        }
    }
    let labels = json!({"a": "b"});
    let deployment = json!({"metadata": {"name": "d"}, "spec": {"selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": bundle}}}});
    let warned = admin
        .post("/apis/apps/v1/namespaces/default/deployments", &deployment)
        .await?;
    assert_eq!(warned.code, 201);
    assert!(warned.warnings().contains("hostPath images"));
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_with_a_pod_template_gets_a_warning_at_the_enforced_level() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let enforce = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}});
    assert_eq!(admin.patch(DEFAULT, MERGE, &enforce).await?.code, 200);
    let labels = json!({"a": "b"});
    let template = |restart: &str| {
        json!({"metadata": {"labels": labels},
            "spec": {"hostPID": true, "restartPolicy": restart, "containers": [{"name": "c", "image": "i"}]}})
    };
    let service = json!({"selector": {"matchLabels": labels}, "template": template("Always")});
    let job = json!({"template": template("Never")});
    let cron_job = json!({"schedule": "@daily", "jobTemplate": {"spec": job}});
    let controller = json!({"template": template("Always")});
    for (group, plural, field, value) in [
        ("api", "podtemplates", "template", &template("Always")),
        ("api", "replicationcontrollers", "spec", &controller),
        ("apis/apps", "replicasets", "spec", &service),
        ("apis/apps", "statefulsets", "spec", &service),
        ("apis/apps", "daemonsets", "spec", &service),
        ("apis/batch", "jobs", "spec", &job),
        ("apis/batch", "cronjobs", "spec", &cron_job),
    ] {
        let path = format!("/{group}/v1/namespaces/default/{plural}");
        let created = admin
            .post(&path, &json!({"metadata": {"name": "a"}, field: value}))
            .await?;
        assert_eq!(created.code, 201, "{:?}", created.body);
        assert!(created.warnings().contains("hostPID=true"), "{plural}");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn host_users_false_warns_and_relaxes_nothing_where_a_node_is_rootless() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let enforce = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
    assert_eq!(admin.patch(DEFAULT, MERGE, &enforce).await?.code, 200);
    let write = async |node: &str, uid: u32| {
        let security = json!({"runAsUser": uid, "runAsNonRoot": uid != 0, "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}});
        let pod = json!({"metadata": {"name": "p"}, "spec": {"hostUsers": false, "nodeName": node,
            "containers": [{"name": "c", "image": "i", "securityContext": security}]}});
        let answer = admin.post(&format!("{DEFAULT}/pods?dryRun=All"), &pod).await?;
        anyhow::Ok((
            answer.code,
            answer
                .warnings()
                .contains("spec.hostUsers: the pod will not start"),
        ))
    };
    let node = |name: &str, rootless: &str| json!({"metadata": {"name": name, "annotations": {"skiff/rootless": rootless}}});
    create(&admin, "/api/v1/nodes", node("root", "false")).await?;
    assert_eq!(write("", 0).await?, (201, false));
    create(&admin, "/api/v1/nodes", node("rootless", "true")).await?;
    assert_eq!(write("root", 0).await?, (201, false));
    for name in ["", "rootless", "absent"] {
        assert_eq!(write(name, 0).await?.0, 403, "{name}");
        assert_eq!(write(name, 1000).await?, (201, true), "{name}");
    }
    // An unreadable Node may be rootless.
    damage(&cluster, "core/nodes//rootless", Damage::Binary).await?;
    assert_eq!(write("root", 0).await?, (201, false));
    for name in ["", "rootless"] {
        assert_eq!(write(name, 0).await?.0, 403, "{name}");
    }
    cluster.stop().await;
    Ok(())
}

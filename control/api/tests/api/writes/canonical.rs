//! Zero values: they are stored as Go's types encode them, and sending them again changes nothing.

use serde_json::{Value, json};

use super::{DEFAULT, DEPLOYMENTS, deployment, service_account};
use crate::support::{Client, Cluster, put_raw};

const MERGE: &str = "merge-patch+json";

/// Adds zero values to a pod spec, as charts write them.
fn add_zeros(spec: &mut Value) {
    spec["hostNetwork"] = json!(false);
    spec["securityContext"] = json!({"sysctls": []});
    if spec["tolerations"].is_null() {
        spec["tolerations"] = json!([{"key": "k", "operator": "Exists"}]);
    }
    spec["tolerations"][0]["value"] = json!("");
    spec["containers"][0]["env"] = json!([{"name": "A", "value": ""}]);
    spec["containers"][0]["resources"] = json!({"limits": {}});
}

fn manifest() -> Value {
    let mut manifest = deployment("web");
    manifest["spec"]["paused"] = json!(false);
    add_zeros(&mut manifest["spec"]["template"]["spec"]);
    manifest
}

async fn apply(client: &Client, manager: &str, object: &Value) -> anyhow::Result<(u16, Value)> {
    let path = format!("{DEPLOYMENTS}/web?fieldManager={manager}");
    let answer = client.patch(&path, "apply-patch+yaml", object).await?;
    Ok((answer.code, answer.json()))
}

/// Rewrites a stored object with zero values in a pod spec, as release 0.1.0 would have stored it.
async fn store_zeros(cluster: &Cluster, key: &str, spec: &str) -> anyhow::Result<()> {
    store_changed(cluster, key, spec, add_zeros).await
}

/// Changes a pod spec in a stored object, past all validation.
async fn store_changed(
    cluster: &Cluster,
    key: &str,
    spec: &str,
    change: fn(&mut Value),
) -> anyhow::Result<()> {
    let mut object: Value = serde_json::from_slice(&cluster.store.get(key.as_bytes()).unwrap().value)?;
    change(object.pointer_mut(spec).unwrap());
    let api_version = &object["apiVersion"];
    let kind = &object["kind"];
    let mut metadata = object["metadata"].clone();
    metadata.as_object_mut().unwrap().remove("resourceVersion");
    let head = format!(r#"{{"apiVersion":{api_version},"kind":{kind},"metadata":{{"resourceVersion":""#);
    let members = &metadata.to_string()[1..];
    let spec = &object["spec"];
    let status = &object["status"];
    put_raw(
        &cluster.store,
        key,
        format!(r#"{head}",{members},"spec":{spec},"status":{status}}}"#),
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn zero_values_sent_again_by_any_verb_write_nothing() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let path = format!("{DEPLOYMENTS}/web");
    let (_, made) = apply(&admin, "helm", &manifest()).await?;
    let spec = &made["spec"]["template"]["spec"];
    assert_eq!(
        (spec.get("hostNetwork"), &spec["securityContext"]),
        (None, &json!({}))
    );
    assert_eq!(spec["containers"][0]["env"], json!([{"name": "A"}]));

    assert_eq!(apply(&admin, "helm", &manifest()).await?.1, made);
    assert_eq!(admin.put(&path, &manifest()).await?.json(), made);
    for format in [MERGE, "strategic-merge-patch+json"] {
        assert_eq!(admin.patch(&path, format, &manifest()).await?.json(), made);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_applied_zero_conflicts_with_any_other_owner() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let (_, made) = apply(&admin, "first", &manifest()).await?;
    // The stored object lacks the field, so Kubernetes sees a change.
    assert_eq!(apply(&admin, "second", &manifest()).await?.0, 409);
    assert_eq!(apply(&admin, "first", &manifest()).await?.1, made);

    let pause = json!({"spec": {"paused": true}});
    admin.patch(&format!("{DEPLOYMENTS}/web"), MERGE, &pause).await?;
    let (code, refusal) = apply(&admin, "first", &manifest()).await?;
    assert_eq!(
        (code, &refusal["details"]["causes"][0]["field"]),
        (409, &json!(".spec.paused"))
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_of_release_0_1_0_keeps_its_generation_when_written_back() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let path = format!("{DEPLOYMENTS}/web");
    let (_, canonical) = apply(&admin, "helm", &manifest()).await?;
    store_zeros(
        &cluster,
        "/registry/apps/deployments/default/web",
        "/spec/template/spec",
    )
    .await?;
    let old = admin.get(&path).await?.json();
    assert_eq!(old["spec"]["template"]["spec"]["hostNetwork"], false);

    let written_back = json!({"metadata": {"name": "web"}, "spec": canonical["spec"]});
    assert_eq!(admin.put(&path, &written_back).await?.json(), old);
    assert_eq!(apply(&admin, "helm", &manifest()).await?.1, old);
    let scaled = admin
        .patch(&path, MERGE, &json!({"spec": {"replicas": 3}}))
        .await?
        .json();
    assert_eq!(scaled["spec"]["template"], canonical["spec"]["template"]);

    let relabel = json!({"spec": {"template": {"metadata": {"labels": {"v": "2"}}}}});
    let changed = admin.patch(&path, MERGE, &relabel).await?.json();
    assert_eq!(
        changed["spec"]["template"]["spec"],
        canonical["spec"]["template"]["spec"]
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_of_release_0_1_0_can_be_written_back_without_its_zero_values() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    service_account(&admin).await?;
    let mut pod = super::pod("p");
    add_zeros(&mut pod["spec"]);
    let mut pod = admin.post(&format!("{DEFAULT}/pods"), &pod).await?.json();
    store_zeros(&cluster, "/registry/core/pods/default/p", "/spec").await?;

    pod["metadata"] = json!({"name": "p", "labels": {"a": "b"}});
    let answer = admin.put(&format!("{DEFAULT}/pods/p"), &pod).await?;
    assert_eq!(answer.code, 200, "{:?}", answer.body);
    let written = answer.json();
    assert_eq!(
        (&written["spec"], &written["metadata"]["generation"]),
        (&pod["spec"], &json!(1))
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pods_of_a_stored_template_inherit_only_its_harmless_faults() -> anyhow::Result<()> {
    fn long_sleep(spec: &mut Value) {
        spec["containers"][0]["lifecycle"] = json!({"preStop": {"sleep": {"seconds": 60}}});
    }
    fn bad_volume(spec: &mut Value) {
        spec["volumes"] = json!([{"name": "../a", "emptyDir": {}}]);
    }
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    service_account(&admin).await?;
    let owner = admin.post(DEPLOYMENTS, &deployment("web")).await?.json();
    let groups = ["system:serviceaccounts:kube-system"];
    let user = "system:serviceaccount:kube-system:replicaset-controller";
    let controller = cluster.client(Some(&cluster.identity(user, &groups)?))?;
    let create = async |client: &Client, name: &str, change: fn(&mut Value)| {
        let mut pod = super::pod(name);
        change(&mut pod["spec"]);
        pod["metadata"]["ownerReferences"] = json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web",
            "uid": owner["metadata"]["uid"], "controller": true}]);
        anyhow::Ok(client.post(&format!("{DEFAULT}/pods"), &pod).await?.code)
    };
    assert_eq!(create(&controller, "a", long_sleep).await?, 422);
    for change in [long_sleep, bad_volume] {
        store_changed(
            &cluster,
            "/registry/apps/deployments/default/web",
            "/spec/template/spec",
            change,
        )
        .await?;
    }
    assert_eq!(create(&controller, "a", long_sleep).await?, 201);
    assert_eq!(create(&admin, "b", long_sleep).await?, 422);
    assert_eq!(create(&controller, "b", bad_volume).await?, 422);
    cluster.stop().await;
    Ok(())
}

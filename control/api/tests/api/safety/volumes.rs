//! The guards around volumes that move.

use serde_json::{Value, json};
use skiff_protocol::volume::*;
use skiff_resources::local_volume::{CREATED, DRAIN, DRAIN_FINALIZER, DRAIN_SEEN, NODE_LABEL, PROVISIONER};

use super::{DEFAULT, MERGE, cluster, create};

const VOLUMES: &str = "/api/v1/persistentvolumes";
const VOLUME: &str = "/api/v1/persistentvolumes/v";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

/// The fields that change with the owner.
fn on(node: &str, epoch: u64) -> Value {
    let term =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]});
    json!({"metadata": {"name": "v", "labels": {NODE_LABEL: node}, "annotations": {PLACEMENT: json!({"epoch": epoch}).to_string()}},
        "spec": {"local": {"path": format!("/{node}")}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}})
}

fn volume() -> Value {
    let mut volume = on("n1", 0);
    volume["metadata"]["annotations"][PROVISIONED_BY] = json!(PROVISIONER);
    volume["metadata"]["annotations"][PLACEMENT] = json!({"holders": ["n2"]}).to_string().into();
    volume["spec"]["capacity"] = json!({"storage": "1Gi"});
    volume["spec"]["accessModes"] = json!(["ReadWriteOnce"]);
    volume
}

fn claim() -> Value {
    json!({"metadata": {"name": "c"}, "spec": {"volumeName": "v", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

fn annotate(key: &str, value: &str) -> Value {
    json!({"metadata": {"annotations": {key: value}}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_node_reads_the_volume_and_writes_only_its_report() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    create(&admin, VOLUMES, volume()).await?;
    for (name, as_member, as_owner) in [("n1", 200, 200), ("n2", 200, 403), ("n3", 403, 403)] {
        let node = cluster.client(Some(
            &cluster.identity(&format!("system:node:{name}"), &["system:nodes"])?,
        ))?;
        assert_eq!(node.get(VOLUME).await?.code, as_member);
        for (selected, code) in [(name, 200), ("n4", 403)] {
            assert_eq!(
                node.get(&format!("{VOLUMES}?labelSelector={MEMBER_PREFIX}{selected}"))
                    .await?
                    .code,
                code
            );
        }
        let own = format!("{REPORT_PREFIX}{name}");
        for (patch, code) in [
            (annotate(&own, "{}"), as_member),
            (annotate(CREATED, name), as_owner),
            (annotate(&own, r#"{"copied":1}"#), 403),
            (
                annotate(&own, &format!("{{}}{}", " ".repeat(MAX_REPORT_BYTES))),
                403,
            ),
            (annotate(&format!("{REPORT_PREFIX}n4"), "{}"), 403),
            (annotate(PLACEMENT, "{}"), 403),
            (json!({"metadata": {"finalizers": null}}), 403),
            (on("n2", 1), 403),
        ] {
            assert_eq!(
                node.patch(VOLUME, MERGE, &patch).await?.code,
                code,
                "{name} {patch}"
            );
        }
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_provisioned_volume_changes_its_node_and_only_in_a_new_epoch() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    create(&admin, VOLUMES, volume()).await?;
    let mut same_owner = on("n2", 1);
    same_owner["metadata"]["labels"] = json!({});
    for (patch, code) in [
        (on("n2", 0), 422),
        (same_owner, 422),
        (on("n2", 1), 200),
        (annotate(PROVISIONED_BY, "other"), 200),
        (on("n1", 2), 422),
    ] {
        assert_eq!(admin.patch(VOLUME, MERGE, &patch).await?.code, code, "{patch}");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_labels_are_accepted_and_change_neither_owner_nor_members() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let mut expected = create(&admin, VOLUMES, volume()).await?["metadata"]["labels"].take();
    expected["team"] = json!("red");
    let copied = json!({NODE_LABEL: "old", format!("{MEMBER_PREFIX}old"): "", "team": "red"});
    let mut replaced = copied.clone();
    replaced[format!("{MEMBER_PREFIX}n2")] = Value::Null;
    let apply = format!("{VOLUME}?fieldManager=test&force=true");
    for (path, media_type, labels) in [
        (VOLUME, MERGE, replaced),
        (VOLUME, MERGE, json!({NODE_LABEL: null})),
        (&format!("{VOLUME}/status"), MERGE, copied.clone()),
        (&apply, "apply-patch+yaml", copied),
        (&apply, "apply-patch+yaml", json!({"team": "red"})),
    ] {
        let patch = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v", "labels": labels},
            "spec": {"persistentVolumeReclaimPolicy": "Delete"}});
        assert_eq!(admin.patch(path, media_type, &patch).await?.code, 200, "{patch}");
        let stored = admin.get(VOLUME).await?.json();
        assert_eq!(stored["metadata"]["labels"], expected, "{patch}");
        assert_eq!(stored["spec"]["persistentVolumeReclaimPolicy"], "Delete");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_settings_are_refused_and_idle_ones_get_a_warning() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    create(&admin, VOLUMES, volume()).await?;
    create(&admin, &format!("{DEFAULT}/persistentvolumeclaims"), claim()).await?;
    let path = format!("{DEFAULT}/persistentvolumeclaims/c");
    for (key, value, code, warning) in [
        (STANDBY, "5", 422, ""),
        (BACKUP_SCHEDULE, "often", 422, ""),
        (BACKUP_SCHEDULE, "0 0 30 2 *", 422, ""),
        (REQUEST, "{}", 422, ""),
        (SNAPSHOT, "true", 422, ""),
        (RESTORE_FROM, "other/c", 422, ""),
        (RESTORE_FROM, "c@12ab", 200, "already has a volume"),
        (BACKUP_SCHEDULE, "@daily", 200, BACKUP_REPOSITORY),
        ("skiff.dev/standby", "5s", 200, STANDBY),
        (STANDBY, "5s", 200, ""),
        (STATUS, "{}", 200, ""),
    ] {
        let answer = admin.patch(&path, MERGE, &annotate(key, value)).await?;
        assert_eq!(
            (answer.code, answer.warnings().is_empty()),
            (code, warning.is_empty()),
            "{key}"
        );
        assert!(answer.warnings().contains(warning), "{key}");
    }
    let classes = "/apis/storage.k8s.io/v1/storageclasses";
    let class =
        |value| json!({"metadata": {"name": "c"}, "provisioner": "other", "parameters": {FOLLOW_POD: value}});
    assert_eq!(admin.post(classes, &class("yes")).await?.code, 422);
    assert!(
        admin
            .post(classes, &class("true"))
            .await?
            .warnings()
            .contains(PROVISIONER)
    );
    for (class, volume, code) in [("c", "", 422), ("local", "v", 422), ("local", "", 201)] {
        let mut restore = claim();
        restore["metadata"] = json!({"name": "r", "annotations": {RESTORE_FROM: "c"}});
        restore["spec"]["storageClassName"] = json!(class);
        restore["spec"]["volumeName"] = json!(volume);
        assert_eq!(
            admin
                .post(&format!("{DEFAULT}/persistentvolumeclaims"), &restore)
                .await?
                .code,
            code
        );
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_waits_while_the_volume_is_copied() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let node = json!({"metadata": {"name": "n1"}, "spec": {"unschedulable": true}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    create(&admin, "/api/v1/nodes", node).await?;
    let claim = create(&admin, &format!("{DEFAULT}/persistentvolumeclaims"), claim()).await?;
    let mut volume = volume();
    let mut placement = json!({"settings": {"followsPod": true}});
    volume["spec"]["claimRef"] =
        json!({"namespace": "default", "name": "c", "uid": claim["metadata"]["uid"]});
    volume["metadata"]["annotations"][PLACEMENT] = placement.to_string().into();
    create(&admin, VOLUMES, volume).await?;
    let evict = async |name: &str, finalizers: &[&str]| {
        let pod = json!({"metadata": {"name": name, "finalizers": finalizers}, "spec": {"nodeName": "n1",
            "containers": [{"name": "c", "image": "i"}], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]}});
        create(&admin, &format!("{DEFAULT}/pods"), pod).await?;
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        anyhow::Ok(
            admin
                .post(&format!("{DEFAULT}/pods/{name}/eviction"), &eviction)
                .await?
                .code,
        )
    };
    assert_eq!(
        [evict("first", &[]).await?, evict("second", &[]).await?],
        [429; 2]
    );
    for (name, drain) in [("no-controller", "2020-01-01T00:00:00Z"), ("no-move", DRAIN_SEEN)] {
        admin.patch(VOLUME, MERGE, &annotate(DRAIN, drain)).await?;
        assert_eq!(evict(name, &[]).await?, 201);
    }
    placement["handover"] = json!({"id": "1", "to": "n2", "phase": "Copy"});
    admin
        .patch(VOLUME, MERGE, &annotate(PLACEMENT, &placement.to_string()))
        .await?;
    assert_eq!(evict("copying", &[]).await?, 429);
    assert_eq!(evict("copied", &[DRAIN_FINALIZER]).await?, 201);
    cluster.stop().await;
    Ok(())
}

const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

fn unbound_claim(name: &str, class: &str) -> Value {
    let mut claim = claim();
    claim["metadata"]["name"] = json!(name);
    claim["spec"]["volumeName"] = json!("");
    claim["spec"]["storageClassName"] = json!(class);
    claim
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_on_a_class_limits_its_aliases() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let hard = json!({"local.storageclass.storage.k8s.io/persistentvolumeclaims": "1"});
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": hard}});
    create(&admin, &format!("{DEFAULT}/resourcequotas"), quota).await?;
    let aliases = annotate(skiff_protocol::names::class_alias::ANNOTATION, "true");
    admin.patch(&format!("{CLASSES}/local"), MERGE, &aliases).await?;
    let claims = format!("{DEFAULT}/persistentvolumeclaims");
    for (name, class, code) in [
        ("a", "standard", 201),
        ("b", "local-path", 403),
        ("c", "local", 403),
    ] {
        assert_eq!(
            admin.post(&claims, &unbound_claim(name, class)).await?.code,
            code,
            "{class}"
        );
    }
    create(
        &admin,
        CLASSES,
        json!({"metadata": {"name": "local-path"}, "provisioner": "other"}),
    )
    .await?;
    create(&admin, &claims, unbound_claim("b", "local-path")).await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_copy_of_a_provisioned_volume_needs_a_class_of_that_provisioner() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let claims = format!("{DEFAULT}/persistentvolumeclaims");
    create(
        &admin,
        CLASSES,
        json!({"metadata": {"name": "csi"}, "provisioner": "other"}),
    )
    .await?;
    create(&admin, VOLUMES, volume()).await?;
    create(&admin, &claims, claim()).await?;
    create(&admin, &claims, unbound_claim("disk", "csi")).await?;
    for (field, source, class, code) in [
        ("dataSource", "c", "csi", 422),
        ("dataSourceRef", "c", "csi", 422),
        ("dataSource", "c", "local", 201),
        ("dataSource", "disk", "csi", 201),
        ("dataSource", "later", "csi", 201),
    ] {
        let mut clone = unbound_claim(&format!("{source}-{class}"), class);
        clone["spec"][field] = json!({"kind": "PersistentVolumeClaim", "name": source});
        assert_eq!(admin.post(&claims, &clone).await?.code, code, "{clone}");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_volume_snapshot_of_the_provisioner_needs_a_class_of_that_provisioner() -> anyhow::Result<()> {
    const GROUP: &str = "snapshot.storage.k8s.io";
    let (cluster, admin, _controllers) = crate::operators::cluster().await?;
    create(
        &admin,
        CLASSES,
        json!({"metadata": {"name": "csi"}, "provisioner": "other"}),
    )
    .await?;
    for (kind, scope) in [
        ("VolumeSnapshot", "Namespaced"),
        ("VolumeSnapshotContent", "Cluster"),
    ] {
        let plural = format!("{}s", kind.to_lowercase());
        let schema =
            json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let definition = json!({
            "metadata": {"name": format!("{plural}.{GROUP}"), "annotations": {"api-approved.kubernetes.io": "unapproved"}},
            "spec": {"group": GROUP, "scope": scope, "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
        crate::operators::establish(&admin, definition).await?;
    }
    for (name, driver, code) in [("own", PROVISIONER, 422), ("foreign", "other", 201)] {
        let content = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "VolumeSnapshotContent",
            "metadata": {"name": name}, "spec": {"driver": driver}});
        create(
            &admin,
            &format!("/apis/{GROUP}/v1/volumesnapshotcontents"),
            content,
        )
        .await?;
        let snapshot = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "VolumeSnapshot",
            "metadata": {"name": name}, "status": {"boundVolumeSnapshotContentName": name}});
        create(
            &admin,
            &format!("/apis/{GROUP}/v1/namespaces/default/volumesnapshots"),
            snapshot,
        )
        .await?;
        let mut restored = unbound_claim(name, "csi");
        restored["spec"]["dataSource"] = json!({"apiGroup": GROUP, "kind": "VolumeSnapshot", "name": name});
        let answer = admin
            .post(&format!("{DEFAULT}/persistentvolumeclaims"), &restored)
            .await?;
        assert_eq!(answer.code, code, "{name}");
    }
    cluster.stop().await;
    Ok(())
}

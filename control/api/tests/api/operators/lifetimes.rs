//! Nothing in the server outlives the object that it is about.
//! See "Lifetimes of state" in `docs/internals/shared-resources.md`.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_store::Range;

use super::{CRDS, cluster, create, definition, establish, version};
use crate::{
    in_process::answers,
    support::{Client, Cluster, Frames, eventually, put_raw},
};

/// The name of each object of the test, in any group of the API.
const NAME: &str = "bygone";

fn keys(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let entries = cluster.store.range(&Range::default())?.entries;
    let keys = entries.iter().map(|entry| String::from_utf8_lossy(&entry.key));
    Ok(keys.map(String::from).collect())
}

async fn series(admin: &Client) -> Result<Vec<String>> {
    let text = String::from_utf8(admin.get("/metrics").await?.body.to_vec())?;
    let ours = text.lines().filter(|line| line.contains(NAME));
    Ok(ours.map(str::to_owned).collect())
}

/// Returns the objects without a namespace, each with the path of its collection.
fn cluster_objects() -> Vec<(String, Value)> {
    let flow = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let admission = "/apis/admissionregistration.k8s.io/v1";
    let rules = json!([{"apiGroups": ["example.com"], "apiVersions": ["*"], "resources": ["*"], "operations": ["CREATE"]}]);
    let service = json!({"namespace": NAME, "name": "absent"});
    let objects = [
        (
            format!("{flow}/prioritylevelconfigurations"),
            json!({"spec": {"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}}}),
        ),
        (
            format!("{flow}/flowschemas"),
            json!({"spec": {"matchingPrecedence": 2, "priorityLevelConfiguration": {"name": NAME}, "rules": [{
                "subjects": [{"kind": "User", "user": {"name": NAME}}],
                "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]}]}}),
        ),
        (
            format!("{admission}/validatingwebhookconfigurations"),
            json!({"webhooks": [{"name": "bygone.example.com", "rules": rules, "failurePolicy": "Ignore",
                "sideEffects": "None", "admissionReviewVersions": ["v1"], "clientConfig": {"service": service}}]}),
        ),
        (
            format!("{admission}/validatingadmissionpolicies"),
            json!({"spec": {"matchConstraints": {"resourceRules": rules}, "validations": [{"expression": "true"}]}}),
        ),
        (
            format!("{admission}/validatingadmissionpolicybindings"),
            json!({"spec": {"policyName": NAME, "validationActions": ["Deny"]}}),
        ),
        (
            "/apis/apiregistration.k8s.io/v1/apiservices".into(),
            json!({"metadata": {"name": "v1.bygone.test"}, "spec": {"group": "bygone.test", "version": "v1",
                "groupPriorityMinimum": 1, "versionPriority": 1, "insecureSkipTLSVerify": true, "service": service}}),
        ),
        ("/api/v1/nodes".into(), json!({})),
        ("/api/v1/namespaces".into(), json!({})),
    ];
    objects.into()
}

/// Returns the objects of the namespace, each with its group, version and plural.
fn namespaced_objects() -> [(&'static str, &'static str, Value); 5] {
    let labels = json!({"app": NAME});
    let pod = |restart| json!({"metadata": {"labels": labels}, "spec": {"restartPolicy": restart, "containers": [{"name": "c", "image": "i"}]}});
    [
        (
            "api/v1",
            "services",
            json!({"spec": {"type": "NodePort", "selector": labels, "ports": [{"port": 80}]}}),
        ),
        (
            "api/v1",
            "persistentvolumeclaims",
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}}),
        ),
        (
            "apis/apps/v1",
            "deployments",
            json!({"spec": {"selector": {"matchLabels": labels}, "template": pod("Always")}}),
        ),
        (
            "apis/batch/v1",
            "jobs",
            json!({"spec": {"template": pod("Never")}}),
        ),
        (
            "apis/example.com/v1",
            "bygones",
            json!({"apiVersion": "example.com/v1", "kind": "Bygone"}),
        ),
    ]
}

/// Creates an object, and returns its path.
async fn create_named(admin: &Client, collection: &str, mut object: Value) -> Result<String> {
    let name = object["metadata"]["name"].as_str().unwrap_or(NAME).to_owned();
    object["metadata"]["name"] = json!(name);
    create(admin, collection, object).await?;
    Ok(format!("{collection}/{name}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_objects_leave_no_series_and_no_keys() -> Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    // The second server shares the store, and gets neither the creations nor the deletions.
    let other = Cluster::start_over(&cluster.store).await?;
    let servers = [&cluster, &other];
    let before = keys(&cluster)?;

    let versions = json!([version("v1", true, json!({"type": "object"}))]);
    establish(&admin, definition("Bygone", versions)).await?;
    let mut paths = vec![format!("{CRDS}/bygones.example.com")];
    for (collection, object) in cluster_objects() {
        paths.push(create_named(&admin, &collection, object).await?);
    }
    for (root, plural, object) in namespaced_objects() {
        create_named(&admin, &format!("/{root}/namespaces/{NAME}/{plural}"), object).await?;
    }
    let mut watches = Vec::new();
    for server in servers {
        let admin = server.admin()?;
        let user = server.client(Some(&server.identity(NAME, &[])?))?;
        answers(&admin, "/apis/example.com/v1/bygones", 200).await?;
        answers(&admin, "/apis/bygone.test/v1/things", 503).await?;
        watches.push(Frames::open(&admin, "/apis/example.com/v1/bygones?watch=true").await?);
        eventually("each family has series", async || {
            user.get("/version").await?;
            let series = series(&admin).await?;
            let families = [
                "request_total",
                "request_duration",
                "watchers",
                "dispatched",
                "seats",
            ];
            Ok(families
                .iter()
                .all(|family| series.iter().any(|line| line.contains(family))))
        })
        .await?;
    }
    eventually("the controllers have created pods", async || {
        Ok(keys(&cluster)?
            .iter()
            .filter(|key| key.contains("/pods/"))
            .count()
            == 2)
    })
    .await?;

    for path in &paths {
        ensure!(admin.delete(path, &json!({})).await?.code < 300, "{path}");
    }
    // Events expire by time, and the controllers have furnished the built-in namespaces meanwhile.
    let is_left = |key: &String| {
        (key.contains(NAME) || !key.starts_with("/registry/"))
            && !key.contains("/events/")
            && !before.contains(key)
    };
    let mut left = Vec::new();
    let is_clean = eventually("nothing is left", async || {
        left = keys(&cluster)?.into_iter().filter(is_left).collect();
        for server in servers {
            let admin = server.admin()?;
            admin.get("/apis/example.com/v1/bygones").await?;
            left.extend(series(&admin).await?);
        }
        Ok(left.is_empty())
    });
    ensure!(is_clean.await.is_ok(), "{left:#?}");
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_record_of_a_removed_tag_waits_for_its_age_and_for_every_node() -> Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let key = |tag| format!("/skiff-images/names/r.test/app:{tag}");
    let now = jiff::Timestamp::now();
    for (tag, set) in [("old", jiff::Timestamp::UNIX_EPOCH), ("young", now)] {
        put_raw(
            &cluster.store,
            &key(tag),
            json!({"digest": null, "set": set}).to_string(),
        )
        .await?;
    }
    let after_expiry = async || -> Result<[bool; 2]> {
        ensure!(admin.post("/skiff/v1/images/prune", &json!({})).await?.code == 200);
        Ok(["old", "young"].map(|tag| cluster.store.get(key(tag).as_bytes()).is_some()))
    };
    let node = create_named(&admin, "/api/v1/nodes", json!({})).await?;
    assert_eq!(after_expiry().await?, [true, true], "the node is away");
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    assert_eq!(
        admin
            .patch(&format!("{node}/status"), super::MERGE, &ready)
            .await?
            .code,
        200
    );
    assert_eq!(after_expiry().await?, [true, true], "the node does not answer");
    admin.delete(&node, &json!({})).await?;
    assert_eq!(after_expiry().await?, [false, true]);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reclaims_only_its_own_pins_of_images_that_nothing_needs() -> Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let node = cluster.client(Some(&cluster.identity("system:node:n", &["system:nodes"])?))?;
    let digest = |pin: &str| format!("sha256:{:0>64}", hex::encode(pin));
    let key = |pin| format!("/skiff-images/images/{}", digest(pin));
    // Each image's pin is named after its case. `part` belongs to `tagged`, and the node lacks `other`.
    let pins = ["other", "tagged", "part", "kept", "named", "unused"];
    for pin in pins {
        let blob = |pin| json!({"digest": digest(pin), "size": 1});
        let mut image = json!({"digest": digest(pin), "mediaType": "", "id": digest("id"), "blobs": [blob(pin)],
            "names": [], "keptIn": [], "pin": pin, "copies": {"n": true}});
        if pin == "tagged" {
            image["names"] = json!(["r.test/app:1"]);
            image["blobs"] = json!([blob(pin), blob("part")]);
        } else if pin == "kept" {
            image["keptIn"] = json!(["r.test/app"]);
        }
        put_raw(&cluster.store, &key(pin), image.to_string()).await?;
    }
    // The trash waits for this Node, which never connects.
    create_named(&admin, "/api/v1/nodes", json!({"metadata": {"name": "n"}})).await?;
    let container = json!({"name": "c", "image": format!("r.test/app@{}", digest("named"))});
    let template = json!({"template": {"spec": {"containers": [container]}}});
    create_named(&admin, "/api/v1/namespaces/default/podtemplates", template).await?;

    let reclaim = "/skiff/v1/images/reclaim";
    assert_eq!(admin.post(reclaim, &json!(pins)).await?.code, 403);
    // The second request stands for a node that has missed the first answer.
    for _ in 0..2 {
        let answer = node.post(reclaim, &json!(pins[1..])).await?;
        assert_eq!(serde_json::from_slice::<Value>(&answer.body)?, json!(["unused"]));
    }
    let is_left = pins.map(|pin| cluster.store.get(key(pin).as_bytes()).is_some());
    assert_eq!(is_left, pins.map(|pin| pin != "unused"));

    // No holder confirms a copy, so the node may have the last one.
    let query =
        json!({"digests": pins.map(digest), "searched": [digest("named"), digest("other")], "tags": []});
    let answer = node.post("/skiff/v1/images/usage", &query).await?;
    let lost = BTreeSet::from(["tagged", "part", "kept", "named", "id"].map(digest));
    assert_eq!(
        serde_json::from_slice::<Value>(&answer.body)?,
        json!({"named": [digest("named")], "held": [], "lost": lost, "tags": {}})
    );
    cluster.stop().await;
    Ok(())
}

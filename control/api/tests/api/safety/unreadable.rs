//! An unreadable object in the store harms nothing but itself, and can be deleted.

use serde_json::{Value, json};
use skiff_protocol::names::class_alias;

use super::{DEFAULT, MERGE, RBAC, cluster, create, grant, named};
use crate::support::{Cluster, Frames, eventually, put_raw};

const NETWORKING: &str = "/apis/networking.k8s.io/v1";

/// The ways in which an object can be unreadable.
#[derive(Clone, Copy, Debug)]
pub enum Damage {
    TooDeep,
    WrongType,
    Truncated,
    Binary,
    LostKey,
}

/// Damages the object under `/registry/{key}`.
pub async fn damage(cluster: &Cluster, key: &str, damage: Damage) -> anyhow::Result<()> {
    let key = format!("/registry/{key}");
    let old = cluster.store.get(key.as_bytes()).expect("an object").value;
    let append = |member: &str| [&old[..old.len() - 1], b",", member.as_bytes(), b"}"].concat();
    let new = match damage {
        Damage::TooDeep => append(&format!("\"x\":{}{}", "[".repeat(127), "]".repeat(127))),
        Damage::WrongType => String::from_utf8_lossy(&old)
            .replace("\"creationTimestamp\":\"", "\"creationTimestamp\":\"x")
            .into(),
        Damage::Truncated => old[..old.len() - 2].to_vec(),
        Damage::Binary => vec![0xff, 0, 0xfe],
        Damage::LostKey => vec![1; 64],
    };
    put_raw(&cluster.store, &key, new).await
}

fn names(list: &Value) -> Vec<&Value> {
    list["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| &item["metadata"]["name"])
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_and_watches_go_on_and_get_names_the_remedy() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let maps = format!("{DEFAULT}/configmaps");
    let bad = format!("{maps}/bad");
    create(&admin, &maps, named("good")).await?;
    for how in [
        Damage::TooDeep,
        Damage::WrongType,
        Damage::Truncated,
        Damage::Binary,
        Damage::LostKey,
    ] {
        let held = json!({"metadata": {"name": "bad", "finalizers": ["example.com/a"]}});
        let version = create(&admin, &maps, held).await?["metadata"]["resourceVersion"].take();
        let from = format!("{maps}?watch=true&resourceVersion={}", version.as_str().unwrap());
        let mut running = [
            Frames::open(&admin, &from).await?,
            Frames::open(&admin, &format!("{from}&labelSelector=!x")).await?,
        ];
        damage(&cluster, "core/configmaps/default/bad", how).await?;

        for refused in [
            admin.get(&bad).await?,
            admin.patch(&bad, MERGE, &json!({})).await?,
        ] {
            let status = refused.json();
            assert_eq!(
                (refused.code, &status["reason"]),
                (500, &json!("StorageReadError")),
                "{how:?}"
            );
            assert!(
                status["message"]
                    .as_str()
                    .unwrap()
                    .ends_with("kubectl delete configmaps bad -n default")
            );
        }
        for query in ["", "?limit=1", "?labelSelector=!x"] {
            let list = admin.get(&format!("{maps}{query}")).await?;
            assert_eq!(names(&list.json()), ["good"], "{how:?} {query}");
            assert!(list.warnings().contains("default/bad"), "{how:?} {query}");
        }
        for accept in [
            "application/json;as=Table;g=meta.k8s.io;v=v1",
            "application/vnd.kubernetes.protobuf",
        ] {
            assert_eq!(
                admin.send("GET", &maps, &[("accept", accept)], "").await?.code,
                200
            );
        }
        // The right to list one name does not tell of others.
        assert_eq!(
            admin
                .get(&format!("{maps}?fieldSelector=metadata.name%3Db"))
                .await?
                .warnings(),
            ""
        );

        let mut new = Frames::open(&admin, &format!("{maps}?watch=true")).await?;
        assert_eq!(new.next().await?.unwrap()["object"]["metadata"]["name"], "good");
        let change = json!({"data": {"a": format!("{how:?}")}});
        admin.patch(&format!("{maps}/good"), MERGE, &change).await?;
        for watch in &mut running {
            assert_eq!(watch.next().await?.unwrap()["type"], "DELETED");
            assert_eq!(watch.next().await?.unwrap()["object"]["data"], change["data"]);
        }

        assert_eq!(
            admin
                .delete(&bad, &json!({"propagationPolicy": "Orphan"}))
                .await?
                .code,
            409
        );
        assert_eq!(admin.delete(&bad, &json!({"dryRun": ["All"]})).await?.code, 200);
        let by_label = admin
            .delete(&format!("{maps}?labelSelector=x"), &json!({}))
            .await?;
        assert!(by_label.warnings().contains("default/bad"));
        assert_eq!(admin.get(&bad).await?.code, 500);
        assert_eq!(admin.delete(&bad, &json!({})).await?.code, 200);
        assert_eq!(admin.get(&bad).await?.code, 404);
    }
    create(&admin, &maps, named("bad")).await?;
    damage(&cluster, "core/configmaps/default/bad", Damage::Binary).await?;
    assert_eq!(admin.delete(&maps, &json!({})).await?.code, 200);
    assert_eq!(admin.get(&bad).await?.code, 404);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_that_is_too_deep_only_for_lists_is_served_by_name() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let revisions = "/apis/apps/v1/namespaces/default/controllerrevisions";
    let path = format!("{revisions}/deep");
    let key = "/registry/apps/controllerrevisions/default/deep";
    for (depth, code) in [(124, 200), (127, 200), (128, 500)] {
        let object = json!({"metadata": {"name": "deep"}, "revision": 1, "data": {"k": "HERE"}});
        create(&admin, revisions, object).await?;
        let nested = format!("{}{}", "[".repeat(depth - 2), "]".repeat(depth - 2));
        let stored = cluster.store.get(key.as_bytes()).unwrap().value;
        let stored = String::from_utf8_lossy(&stored).replace("\"HERE\"", &nested);
        put_raw(&cluster.store, key, stored.clone().into_bytes()).await?;

        let answer = admin.get(&path).await?;
        assert_eq!(answer.code, code, "{depth} levels");
        if code == 200 {
            assert_eq!(answer.json(), serde_json::from_str::<Value>(&stored)?);
        }
        assert!(names(&admin.get(revisions).await?.json()).is_empty());
        assert_eq!(admin.delete(&path, &json!({})).await?.code, 200);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rbac_fails_closed_for_that_object_only() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let bob = cluster.client(Some(&cluster.identity("bob", &[])?))?;
    let answers = async |resource: &str, code: u16| {
        let path = format!("{DEFAULT}/{resource}");
        eventually(&format!("{resource} answer {code}"), async || {
            Ok(bob.get(&path).await?.code == code)
        })
        .await
    };
    for resource in ["pods", "secrets", "services"] {
        grant(
            &admin,
            resource,
            "bob",
            json!({"apiGroups": [""], "resources": [resource], "verbs": ["list"]}),
        )
        .await?;
        answers(resource, 200).await?;
    }
    damage(
        &cluster,
        "rbac.authorization.k8s.io/clusterroles//pods",
        Damage::TooDeep,
    )
    .await?;
    answers("pods", 403).await?;
    admin
        .delete(&format!("{RBAC}/clusterrolebindings/secrets"), &json!({}))
        .await?;
    answers("secrets", 403).await?;
    answers("services", 200).await?;

    // A server starts, and builds its policy, with a built-in role and its own endpoints damaged.
    damage(
        &cluster,
        "rbac.authorization.k8s.io/clusterroles//view",
        Damage::Binary,
    )
    .await?;
    damage(&cluster, "core/endpoints/default/kubernetes", Damage::Binary).await?;
    let second = Cluster::start_over(&cluster.store).await?;
    let bob = second.client(Some(&second.identity("bob", &[])?))?;
    eventually("it is ready", async || Ok(bob.get("/readyz").await?.code == 200)).await?;
    assert_eq!(bob.get(&format!("{DEFAULT}/services")).await?.code, 200);
    assert_eq!(
        admin.get(&format!("{DEFAULT}/endpoints/kubernetes")).await?.code,
        200
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_of_admission_refuses_writes_until_it_is_deleted() -> anyhow::Result<()> {
    const ADMISSION: &str = "admissionregistration.k8s.io";
    let (cluster, admin) = cluster().await?;
    let pods = format!("{DEFAULT}/pods");
    let pod = |name: &str| json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let mut running = pod("running");
    running["spec"]["nodeName"] = "n1".into();
    create(&admin, &pods, running).await?;
    let status = json!({"status": {"phase": "Running"}});
    admin
        .patch(&format!("{pods}/running/status"), MERGE, &status)
        .await?;
    // A policy counts only if there is a binding.
    for (plural, actions) in [("validating", json!(["Deny"])), ("mutating", Value::Null)] {
        let binding =
            json!({"metadata": {"name": "b"}, "spec": {"policyName": "x", "validationActions": actions}});
        create(
            &admin,
            &format!("/apis/{ADMISSION}/v1/{plural}admissionpolicybindings"),
            binding,
        )
        .await?;
    }
    for (group, plural, namespace) in [
        (ADMISSION, "validatingwebhookconfigurations", ""),
        (ADMISSION, "mutatingwebhookconfigurations", ""),
        (ADMISSION, "validatingadmissionpolicies", ""),
        (ADMISSION, "validatingadmissionpolicybindings", ""),
        (ADMISSION, "mutatingadmissionpolicies", ""),
        (ADMISSION, "mutatingadmissionpolicybindings", ""),
        ("core", "limitranges", "default"),
        ("core", "resourcequotas", "default"),
        ("policy", "poddisruptionbudgets", "default"),
    ] {
        let write = async || match group {
            "policy" => {
                admin
                    .post(&format!("{pods}/running/eviction"), &named("running"))
                    .await
            }
            _ => admin.post(&pods, &pod(plural)).await,
        };
        put_raw(
            &cluster.store,
            &format!("/registry/{group}/{plural}/{namespace}/x"),
            "{",
        )
        .await?;
        assert_eq!(write().await?.json()["reason"], "StorageReadError", "{plural}");
        let collection = match (group, namespace) {
            ("core", _) => DEFAULT.to_owned(),
            (_, "") => format!("/apis/{group}/v1"),
            _ => format!("/apis/{group}/v1/namespaces/{namespace}"),
        };
        assert_eq!(
            admin
                .delete(&format!("{collection}/{plural}/x"), &json!({}))
                .await?
                .code,
            200
        );
        assert_eq!(write().await?.code, 201, "{plural}");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_told_of_an_unreadable_pod_and_of_its_deletion() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let node = cluster.client(Some(&cluster.identity("system:node:n1", &["system:nodes"])?))?;
    let spec = json!({"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]});
    let pod = create(
        &admin,
        &format!("{DEFAULT}/pods"),
        json!({"metadata": {"name": "bad"}, "spec": spec}),
    )
    .await?;
    damage(&cluster, "core/pods/default/bad", Damage::WrongType).await?;
    let own = "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1";
    let list = node
        .send(
            "GET",
            own,
            &[(skiff_formats::decode::PLACEHOLDERS_HEADER, "true")],
            "",
        )
        .await?
        .json();
    assert_eq!(list["items"][0]["metadata"]["uid"], pod["metadata"]["uid"]);
    assert_eq!(list["items"][0][skiff_formats::decode::PLACEHOLDER_FIELD], true);

    let events = format!("{DEFAULT}/events?fieldSelector=reason%3DUndecodable,involvedObject.name%3Dbad");
    eventually("it has an Event", async || {
        Ok(names(&admin.get(&events).await?.json()).len() == 1)
    })
    .await?;
    let metrics = admin.get("/metrics").await?.body;
    assert!(String::from_utf8_lossy(&metrics).contains("skiff_undecodable_objects_total{kind=\"Pod\"} "));

    let version = list["metadata"]["resourceVersion"].as_str().unwrap();
    let mut watch = Frames::open(&node, &format!("{own}&watch=true&resourceVersion={version}")).await?;
    admin.delete(&format!("{DEFAULT}/pods/bad"), &json!({})).await?;
    let deleted = watch.next().await?.unwrap();
    assert_eq!(deleted["type"], "DELETED");
    assert_eq!(deleted["object"]["metadata"]["uid"], pod["metadata"]["uid"]);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn admission_and_the_node_authorizer_go_on() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let node = cluster.client(Some(&cluster.identity("system:node:n1", &["system:nodes"])?))?;
    damage(
        &cluster,
        "scheduling.k8s.io/priorityclasses//system-node-critical",
        Damage::Truncated,
    )
    .await?;
    let pods = format!("{DEFAULT}/pods");
    for name in ["bad", "good"] {
        create(&admin, &format!("{DEFAULT}/secrets"), named(name)).await?;
        let spec = json!({"nodeName": "n1", "imagePullSecrets": [{"name": name}], "containers": [{"name": "c", "image": "i"}]});
        create(&admin, &pods, json!({"metadata": {"name": name}, "spec": spec})).await?;
    }
    damage(&cluster, "core/pods/default/bad", Damage::WrongType).await?;
    assert_eq!(
        names(
            &node
                .get("/api/v1/pods?fieldSelector=spec.nodeName%3Dn1")
                .await?
                .json()
        ),
        ["good"]
    );
    assert_eq!(node.get(&format!("{DEFAULT}/secrets/good")).await?.code, 200);
    assert_eq!(node.get(&format!("{DEFAULT}/secrets/bad")).await?.code, 403);
    assert_eq!(node.delete(&format!("{pods}/bad"), &json!({})).await?.code, 403);

    // The Pod Security level of an unreadable namespace is not taken for `privileged`.
    damage(&cluster, "core/namespaces//default", Damage::Binary).await?;
    let image = json!({"spec": {"containers": [{"name": "c", "image": "bundle:///"}]}});
    assert_eq!(
        admin
            .patch(&format!("{pods}/good"), "strategic-merge-patch+json", &image)
            .await?
            .code,
        500
    );
    assert_eq!(admin.delete(DEFAULT, &json!({})).await?.code, 200);
    create(&admin, "/api/v1/namespaces", named("default")).await?;
    assert_eq!(admin.get(&format!("{pods}/good")).await?.code, 200);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_service_frees_its_address_and_port_and_no_others() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let services = format!("{DEFAULT}/services");
    let service = |name: &str, number: u16| {
        json!({"metadata": {"name": name}, "spec": {"type": "NodePort", "clusterIP": format!("10.96.0.{number}"),
            "ports": [{"port": 80, "nodePort": 30000 + number}]}})
    };
    create(&admin, &services, service("bad", 20)).await?;
    damage(&cluster, "core/services/default/bad", Damage::Binary).await?;
    create(&admin, &services, service("bad-too", 11)).await?;
    assert_eq!(admin.post(&services, &service("next", 20)).await?.code, 422);
    assert_eq!(
        admin.delete(&format!("{services}/bad"), &json!({})).await?.code,
        200
    );
    assert_eq!(admin.post(&services, &service("next", 11)).await?.code, 422);
    create(&admin, &services, service("next", 20)).await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_does_not_take_an_unreadable_namespace_for_none() -> anyhow::Result<()> {
    const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
    let (cluster, admin) = cluster().await?;
    create(&admin, &format!("{DEFAULT}/configmaps"), named("a")).await?;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"],
        "resources": ["configmaps"]});
    let policy = json!({"metadata": {"name": "p"},
        "spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "true"}]}});
    create(
        &admin,
        &format!("{ADMISSION}/validatingadmissionpolicies"),
        policy,
    )
    .await?;
    let binding =
        json!({"metadata": {"name": "b"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    create(
        &admin,
        &format!("{ADMISSION}/validatingadmissionpolicybindings"),
        binding,
    )
    .await?;
    let map = format!("{DEFAULT}/configmaps/a");
    assert_eq!(
        admin.patch(&map, MERGE, &json!({"data": {"a": "1"}})).await?.code,
        200
    );

    damage(&cluster, "core/namespaces//default", Damage::Binary).await?;
    let refused = admin.patch(&map, MERGE, &json!({"data": {"a": "2"}})).await?;
    assert_eq!(refused.code, 422, "{:?}", refused.body);
    assert!(
        refused.json()["message"]
            .as_str()
            .unwrap()
            .contains("cannot be read")
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_quota_does_not_count_an_unreadable_pod_as_free() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let pods = format!("{DEFAULT}/pods");
    let pod = |name: &str| {
        let container = json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}});
        json!({"metadata": {"name": name}, "spec": {"containers": [container]}})
    };
    create(&admin, &pods, pod("bad")).await?;
    damage(&cluster, "core/pods/default/bad", Damage::WrongType).await?;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"requests.cpu": "1"}}});
    create(&admin, &format!("{DEFAULT}/resourcequotas"), quota).await?;
    assert_eq!(
        admin.post(&pods, &pod("next")).await?.json()["reason"],
        "StorageReadError"
    );
    assert_eq!(admin.delete(&format!("{pods}/bad"), &json!({})).await?.code, 200);
    create(&admin, &pods, pod("next")).await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_is_not_evicted_while_its_claim_or_node_is_unreadable() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let cordoned = json!({"metadata": {"name": "n1"}, "spec": {"unschedulable": true}});
    create(&admin, "/api/v1/nodes", cordoned).await?;
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    assert_eq!(
        admin.patch("/api/v1/nodes/n1/status", MERGE, &ready).await?.code,
        200
    );
    let pods = format!("{DEFAULT}/pods");
    for (name, volume) in [
        (
            "bad-claim",
            json!({"name": "v", "persistentVolumeClaim": {"claimName": "bad"}}),
        ),
        (
            "other-claim",
            json!({"name": "v", "persistentVolumeClaim": {"claimName": "other"}}),
        ),
        ("no-claim", json!({"name": "v", "emptyDir": {}})),
    ] {
        let spec =
            json!({"nodeName": "n1", "volumes": [volume], "containers": [{"name": "c", "image": "i"}]});
        create(&admin, &pods, json!({"metadata": {"name": name}, "spec": spec})).await?;
    }
    let evict = async |name: &str| admin.post(&format!("{pods}/{name}/eviction"), &named(name)).await;

    put_raw(
        &cluster.store,
        "/registry/core/persistentvolumeclaims/default/bad",
        "{",
    )
    .await?;
    assert_eq!(evict("bad-claim").await?.json()["reason"], "StorageReadError");
    damage(&cluster, "core/nodes//n1", Damage::Binary).await?;
    assert_eq!(evict("other-claim").await?.json()["reason"], "StorageReadError");
    assert_eq!(evict("no-claim").await?.code, 201);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_ingress_class_gives_nodes_no_secret_of_its_ingresses() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let node = cluster.client(Some(&cluster.identity("system:node:n1", &["system:nodes"])?))?;
    let read = async |name: &str| {
        let path = format!("{DEFAULT}/secrets?fieldSelector=metadata.name%3D{name},type%3DOpaque");
        anyhow::Ok(node.get(&path).await?.code)
    };
    let aliases = json!({"metadata": {"annotations": {(class_alias::ANNOTATION): "true"}}});
    let built_in = format!("{NETWORKING}/ingressclasses/skiff");
    assert_eq!(admin.patch(&built_in, MERGE, &aliases).await?.code, 200);
    for class in ["skiff", "nginx"] {
        create(&admin, &format!("{DEFAULT}/secrets"), named(class)).await?;
        let spec = json!({"ingressClassName": class, "tls": [{"secretName": class}],
            "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}});
        let ingress = json!({"metadata": {"name": class}, "spec": spec});
        create(
            &admin,
            &format!("{NETWORKING}/namespaces/default/ingresses"),
            ingress,
        )
        .await?;
        assert_eq!(read(class).await?, 200);
    }
    put_raw(
        &cluster.store,
        "/registry/networking.k8s.io/ingressclasses//nginx",
        "{",
    )
    .await?;
    assert_eq!(read("nginx").await?, 403);
    assert_eq!(read("skiff").await?, 200);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_built_in_class_is_not_made_the_default_beside_an_unreadable_ingress() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let built_in = format!("{NETWORKING}/ingressclasses/skiff");
    put_raw(
        &cluster.store,
        "/registry/networking.k8s.io/ingresses/default/bad",
        "{",
    )
    .await?;
    assert_eq!(admin.delete(&built_in, &json!({})).await?.code, 200);
    let _second = Cluster::start_over(&cluster.store).await?;
    eventually("the class exists again", async || {
        Ok(admin.get(&built_in).await?.code == 200)
    })
    .await?;
    let class = admin.get(&built_in).await?.json();
    assert_eq!(
        class["metadata"]["annotations"]["ingressclass.kubernetes.io/is-default-class"],
        "false"
    );
    cluster.stop().await;
    Ok(())
}

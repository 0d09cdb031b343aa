//! The limits of a node's credentials.

use serde_json::{Value, json};

use super::{DEFAULT, MERGE, cluster, create, grant, named};
use crate::support::{Client, Cluster, Frames, eventually};

fn node(cluster: &Cluster) -> anyhow::Result<Client> {
    cluster.client(Some(&cluster.identity("system:node:n1", &["system:nodes"])?))
}

fn pod(name: &str, node: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": "a"}, "annotations": {"a": "private"}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "image": "private", "args": ["private"],
            "env": [{"name": "A", "value": "private"}], "ports": [{"name": "http", "containerPort": 80}]}]}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_cannot_have_itself_collected_or_take_foreign_leases() -> anyhow::Result<()> {
    let (cluster, _) = cluster().await?;
    let node = node(&cluster)?;
    let owners = json!([{"apiVersion": "v1", "kind": "Namespace", "name": "x", "uid": "x"}]);
    let owned = json!({"metadata": {"name": "n1", "ownerReferences": owners}});
    assert_eq!(node.post("/api/v1/nodes", &owned).await?.code, 403);
    create(&node, "/api/v1/nodes", named("n1")).await?;
    for path in ["/api/v1/nodes/n1", "/api/v1/nodes/n1/status"] {
        assert_eq!(node.patch(path, MERGE, &owned).await?.code, 403, "{path}");
    }
    let leases = |namespace| format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
    assert_eq!(node.post(&leases("kube-system"), &named("n1")).await?.code, 403);
    create(&node, &leases("kube-node-lease"), named("n1")).await?;
    create(&node, &leases("kube-system"), named("load-balancer.192.0.2.1")).await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_sees_every_change_of_itself_and_only_those_of_peers_that_it_needs() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let node = node(&cluster)?;
    let peers = Frames::open(&node, "/api/v1/nodes?watch=true").await?;
    let own = Frames::open(&node, "/api/v1/nodes?watch=true&fieldSelector=metadata.name%3Dn1").await?;
    for name in ["n10", "n1"] {
        create(&admin, "/api/v1/nodes", named(name)).await?;
    }
    for annotation in ["other", "skiff.dev/tunnel-endpoint"] {
        let patch = json!({"metadata": {"annotations": {annotation: "192.0.2.1:1"}}});
        assert_eq!(admin.patch("/api/v1/nodes/n1", MERGE, &patch).await?.code, 200);
    }
    assert_eq!(admin.delete("/api/v1/nodes/n1", &json!({})).await?.code, 200);
    for (mut frames, second) in [(peers, "ADDED"), (own, "MODIFIED")] {
        for kind in ["ADDED", second, "MODIFIED", "DELETED"] {
            assert_eq!(frames.next().await?.unwrap()["type"], kind);
        }
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_hears_of_changes_only_to_the_objects_that_its_pods_use() -> anyhow::Result<()> {
    use skiff_protocol::mounted_objects::{ABSENT, MAX_OBJECTS, PATH};

    let (cluster, admin) = cluster().await?;
    let node = node(&cluster)?;
    for (name, on) in [("mine", "n1"), ("brief", "n1"), ("foreign", "n2")] {
        let mut pod = pod(name, on);
        pod["spec"]["volumes"] = json!([{"name": "s", "secret": {"secretName": name}},
            {"name": "m", "projected": {"sources": [{"configMap": {"name": name, "optional": true}}]}}]);
        create(&admin, &format!("{DEFAULT}/pods"), pod).await?;
    }
    let object = |kind: &str, name: &str| json!({"kind": kind, "namespace": "default", "name": name});
    let secrets = format!("{DEFAULT}/secrets");
    let maps = format!("{DEFAULT}/configmaps");
    let secret = create(&admin, &secrets, named("mine")).await?;
    let revision: u64 = secret["metadata"]["resourceVersion"].as_str().unwrap().parse()?;
    create(&admin, &secrets, named("foreign")).await?;
    let subscribe = async |revision: u64| {
        let body = json!([
            [object("Secret", "mine"), revision],
            [object("Secret", "foreign"), ABSENT],
            [object("ConfigMap", "mine"), ABSENT],
            [object("ConfigMap", "brief"), ABSENT],
            [object("ConfigMap", "foreign"), ABSENT],
        ]);
        Frames::from_response(node.open("POST", PATH, &[], body.to_string()).await?)
    };
    // A restore leaves a node with a revision that is later than the stored one.
    let mut replaced = subscribe(revision + 1000).await?;
    assert_eq!(replaced.next().await?, Some(json!([object("Secret", "mine")])));
    let mut lines = subscribe(revision).await?;
    assert_eq!(replaced.next().await?, None);
    assert_eq!(lines.next().await?, Some(json!([])));

    let now = json!({"gracePeriodSeconds": 0});
    assert_eq!(
        admin.delete(&format!("{DEFAULT}/pods/brief"), &now).await?.code,
        200
    );
    for name in ["foreign", "brief", "mine"] {
        create(&admin, &maps, named(name)).await?;
    }
    assert_eq!(lines.next().await?, Some(json!([object("ConfigMap", "mine")])));
    for name in ["foreign", "mine"] {
        assert_eq!(admin.delete(&format!("{secrets}/{name}"), &now).await?.code, 200);
    }
    assert_eq!(lines.next().await?, Some(json!([object("Secret", "mine")])));

    assert_eq!(admin.post(PATH, &json!([])).await?.code, 403);
    let too_many = json!(vec![(object("Secret", "mine"), ABSENT); MAX_OBJECTS + 1]);
    assert_eq!(node.post(PATH, &too_many).await?.code, 400);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reads_only_the_volumes_of_its_pods() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let node = node(&cluster)?;
    let mut pod = pod("p", "n1");
    pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "mine"}}]);
    pod["spec"]["resourceClaims"] = json!([{"name": "a", "resourceClaimTemplateName": "t"}]);
    create(&admin, &format!("{DEFAULT}/pods"), pod).await?;
    for (name, code) in [("mine", 200), ("other", 403)] {
        let volume = json!({"metadata": {"name": name}, "spec": {"capacity": {"storage": "1Gi"}, "hostPath": {"path": "/x"},
            "accessModes": ["ReadWriteOnce"], "claimRef": {"namespace": "default", "name": name}}});
        create(&admin, "/api/v1/persistentvolumes", volume).await?;
        assert_eq!(
            node.get(&format!("/api/v1/persistentvolumes/{name}")).await?.code,
            code
        );
    }
    let claims = json!({"status": {"resourceClaimStatuses": [{"name": "a", "resourceClaimName": "b"}]}});
    assert_eq!(
        node.patch(&format!("{DEFAULT}/pods/p/status"), MERGE, &claims)
            .await?
            .code,
        403
    );
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_gets_tokens_only_for_audiences_that_the_pod_names() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let node = node(&cluster)?;
    let pods = format!("{DEFAULT}/pods");
    let usual = create(&admin, &pods, pod("usual", "n1")).await?;
    let mut vault = pod("vault", "n1");
    vault["spec"]["automountServiceAccountToken"] = json!(false);
    vault["spec"]["volumes"] = json!([{"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "t", "audience": "vault"}}]}}]);
    let vault = create(&admin, &pods, vault).await?;
    let ask = async |pod: &Value, audiences: &[&str]| {
        let name = &pod["metadata"]["name"];
        let uid = &pod["metadata"]["uid"];
        let request = json!({"spec": {"audiences": audiences, "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid}}});
        anyhow::Ok(
            node.post(&format!("{DEFAULT}/serviceaccounts/default/token"), &request)
                .await?
                .code,
        )
    };
    assert_eq!(ask(&usual, &[]).await?, 201);
    assert_eq!(ask(&usual, &["vault"]).await?, 403);
    assert_eq!(ask(&vault, &["vault"]).await?, 201);
    assert_eq!(ask(&vault, &["vault", "cloud"]).await?, 403);
    assert_eq!(ask(&vault, &[]).await?, 403);
    assert_eq!(ask(&named("usual"), &[]).await?, 403);
    let rule = json!({"apiGroups": [""], "resources": ["cloud"], "verbs": ["request-serviceaccounts-token-audience"]});
    grant(&admin, "cloud", "system:node:n1", rule).await?;
    eventually("the role grants the audience", async || {
        Ok(ask(&usual, &["cloud"]).await? == 201)
    })
    .await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_sees_only_what_network_policies_need_of_other_nodes_pods() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let node = node(&cluster)?;
    let pods = format!("{DEFAULT}/pods");
    create(&admin, &pods, pod("own", "n1")).await?;
    create(&admin, &pods, pod("other", "n2")).await?;
    let elsewhere = "/api/v1/pods?fieldSelector=spec.nodeName!%3Dn1";
    // A watcher that sees everything must not share its frames with the node.
    let mut whole = Frames::open(&admin, &format!("{elsewhere}&watch=true")).await?;
    let mut watch = Frames::open(&node, &format!("{elsewhere}&watch=true")).await?;
    let status = json!({"status": {"phase": "Running", "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}], "message": "private"}});
    admin
        .patch(&format!("{pods}/other/status"), MERGE, &status)
        .await?;

    let list = node.get(elsewhere).await?.json();
    let seen = &list["items"][0];
    serde_json::from_value::<k8s_openapi::api::core::v1::Pod>(seen.clone())?;
    assert_eq!(seen["metadata"]["labels"], json!({"app": "a"}));
    let ports = json!([{"name": "http", "containerPort": 80, "protocol": "TCP"}]);
    assert_eq!(
        seen["spec"],
        json!({"nodeName": "n2", "containers": [{"name": "c", "ports": ports}]})
    );
    assert_eq!(
        seen["status"],
        json!({"phase": "Running", "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}]})
    );

    let is_private = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains("private");
    for accept in [
        "application/json",
        "application/yaml",
        "application/vnd.kubernetes.protobuf",
        "application/json;as=Table;g=meta.k8s.io;v=v1",
    ] {
        for (path, is_whole) in [
            ("/other?", false),
            ("?", false),
            ("?fieldSelector=spec.nodeName%3Dn2&", false),
            ("/own?", true),
            ("?fieldSelector=spec.nodeName%3Dn1&", true),
        ] {
            let answer = node
                .send(
                    "GET",
                    &format!("{pods}{path}includeObject=Object"),
                    &[("accept", accept)],
                    "",
                )
                .await?;
            assert_eq!(
                (answer.code, is_private(&answer.body)),
                (200, is_whole),
                "{accept} {path}"
            );
        }
    }
    let by_name = format!("{pods}/other?watch=true&fieldSelector=spec.nodeName%3Dn1");
    let first = Frames::open(&node, &by_name).await?.next().await?.unwrap();
    assert!(!is_private(first.to_string().as_bytes()));
    admin
        .delete(&format!("{pods}/other"), &json!({"gracePeriodSeconds": 0}))
        .await?;
    for kind in ["ADDED", "MODIFIED", "DELETED"] {
        assert!(is_private(whole.next().await?.unwrap().to_string().as_bytes()));
        let event = watch.next().await?.unwrap();
        assert!(
            event["type"] == kind && !is_private(event.to_string().as_bytes()),
            "{event}"
        );
    }

    grant(
        &admin,
        "pods",
        "system:node:n1",
        json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]}),
    )
    .await?;
    eventually("the role shows whole pods", async || {
        Ok(is_private(&node.get(&pods).await?.body))
    })
    .await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_asks_for_certificates_only_as_its_pods_do() -> anyhow::Result<()> {
    const REQUESTS: &str = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";
    let (cluster, admin) = cluster().await?;
    let node = node(&cluster)?;
    let uid = async |path: &str, object: Value| {
        anyhow::Ok(admin.post(path, &object).await?.json()["metadata"]["uid"].clone())
    };
    let stub = rcgen::CertificateParams::default()
        .serialize_request(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
    let mut requests = Vec::new();
    for name in ["n1", "n2"] {
        let mut pod = pod(name, name);
        let signer = format!("example.com/{name}");
        let source =
            json!({"podCertificate": {"signerName": signer, "keyType": "ECDSAP256", "keyPath": "k"}});
        pod["spec"]["volumes"] = json!([{"name": "v", "projected": {"sources": [source]}}]);
        pod["spec"]["serviceAccountName"] = name.into();
        requests.push(json!({"metadata": {"name": name}, "spec": {
            "signerName": signer, "stubPKCS10Request": k8s_openapi::ByteString(stub.der().to_vec()),
            "nodeName": name, "nodeUID": uid("/api/v1/nodes", named(name)).await?,
            "serviceAccountName": name, "serviceAccountUID": uid(&format!("{DEFAULT}/serviceaccounts"), named(name)).await?,
            "podName": name, "podUID": uid(&format!("{DEFAULT}/pods"), pod).await?}}));
    }
    let own = &requests[0];
    let foreign = &requests[1];
    for fields in [
        "signerName",
        "nodeUID",
        "nodeName nodeUID",
        "podUID",
        "serviceAccountUID",
        "serviceAccountName serviceAccountUID",
        "podName podUID serviceAccountName serviceAccountUID signerName",
    ] {
        let mut mixed = own.clone();
        for field in fields.split(' ') {
            mixed["spec"][field] = foreign["spec"][field].clone();
        }
        assert_eq!(node.post(REQUESTS, &mixed).await?.code, 403, "{fields}");
    }
    create(&node, REQUESTS, own.clone()).await?;
    create(&admin, REQUESTS, foreign.clone()).await?;
    for (path, code) in [
        ("/n1", 200),
        ("/n2", 403),
        ("/n1/status", 403),
        ("", 403),
        ("?fieldSelector=spec.nodeName%3Dn1", 200),
        ("?fieldSelector=spec.nodeName%3Dn2", 403),
    ] {
        assert_eq!(node.get(&format!("{REQUESTS}{path}")).await?.code, code, "{path}");
    }
    let mut unmounted = own.clone();
    unmounted["metadata"]["name"] = json!("unmounted");
    unmounted["spec"]["signerName"] = json!("example.com/granted");
    let rule = json!({"apiGroups": ["certificates.k8s.io"], "resources": ["example.com:granted"],
        "resourceNames": ["n1"], "verbs": ["request-serviceaccounts-podcertificate-signer"]});
    grant(&admin, "signer", "system:node:n1", rule).await?;
    eventually("the role grants the signer", async || {
        Ok(node.post(REQUESTS, &unmounted).await?.code == 201)
    })
    .await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compressed_list_shows_a_node_the_current_objects_as_its_watch_does() -> anyhow::Result<()> {
    const GZIP: &[(&str, &str)] = &[("accept-encoding", "gzip")];
    let (cluster, admin) = cluster().await?;
    let node = node(&cluster)?;
    let kinds = [
        ("/api/v1/nodes", json!({"unschedulable": true})),
        (
            "/api/v1/namespaces/kube-public/services",
            json!({"ports": [{"port": 80}]}),
        ),
    ];
    for (path, spec) in kinds {
        for number in 0..40 {
            let object = json!({"metadata": {"name": format!("o{number}")}, "spec": spec});
            assert_eq!(admin.post(path, &object).await?.code, 201);
        }
        for endpoint in ["first:1", "second:1"] {
            let patch = json!({"metadata": {"annotations": {"skiff.dev/tunnel-endpoint": endpoint}}});
            assert_eq!(admin.patch(&format!("{path}/o1"), MERGE, &patch).await?.code, 200);
            let answer = node.send("GET", &format!("{path}?limit=35"), GZIP, "").await?;
            assert_eq!(answer.headers["content-encoding"], "gzip");
            let list: Value = serde_json::from_reader(flate2::read::GzDecoder::new(&answer.body[..]))?;
            assert!(list["metadata"]["continue"].is_string());
            let mut watch = Frames::open(&node, &format!("{path}?watch=true")).await?;
            for index in 0..35 {
                let mut object = watch.next().await?.unwrap()["object"].take();
                object
                    .as_object_mut()
                    .unwrap()
                    .retain(|name, _| name != "apiVersion" && name != "kind");
                assert_eq!(list["items"][index], object);
            }
        }
        let whole = admin.send("GET", path, GZIP, "").await?.json();
        assert!(whole["items"][1]["metadata"]["managedFields"].is_array());
    }
    Ok(())
}

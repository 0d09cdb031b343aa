//! Scale to zero: its settings, its stored state, and the clients that may wake a Service.

use anyhow::Result;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};
use skiff_api::RequestContext;
use skiff_formats::json::text;
use skiff_protocol::ingress::identity::{Identity, NAMESPACE_NAME};
use skiff_protocol::sleep::{
    IGNORE_NAMESPACES, IGNORE_SOURCES, Reason, SAVED_REPLICAS, SLEEP_AFTER, WAKE_PATH,
};
use skiff_sleep_plan::{PodSample, RECORD, Record, ServiceChange, Transition, WorkloadRef};

use super::{DEFAULT, MERGE, cluster, create, grant, keys::tenant};
use crate::support::{Client, Cluster, eventually};

const SERVICE: &str = "/api/v1/namespaces/default/services/web";
const WORKLOADS: &str = "/apis/apps/v1/namespaces/default/deployments";
const WORKLOAD: &str = "/apis/apps/v1/namespaces/default/deployments/web";
const POLICIES: &str = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies";
const APPLY: &str = "apply-patch+yaml";

struct Fixture {
    cluster: Cluster,
    admin: Client,
    node: Client,
}

fn deployment(replicas: i32) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [
            {"name": "web", "image": "web", "ports": [{"name": "http", "containerPort": 8080}]}]}}}})
}

fn annotated(key: &str, value: impl Into<Value>) -> Value {
    json!({"metadata": {"annotations": {key: value.into()}}})
}

impl Fixture {
    async fn new() -> Result<Self> {
        let (cluster, admin) = cluster().await?;
        let service = json!({"metadata": {"name": "web", "annotations": {SLEEP_AFTER: "1m"}},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": "http"}]}});
        create(&admin, &format!("{DEFAULT}/services"), service).await?;
        let node = cluster.client(Some(&cluster.identity("system:node:n1", &["system:nodes"])?))?;
        Ok(Self { cluster, admin, node })
    }

    /// Applies three replicas, and returns the transition that puts them to sleep.
    async fn prepare(&self) -> Result<Transition> {
        let path = format!("{WORKLOAD}?fieldManager=first&force=true");
        let workload = self.admin.patch(&path, APPLY, &deployment(3)).await?.json();
        let reference = WorkloadRef::new("apps/v1", "Deployment", &workload["metadata"]).unwrap();
        let pod = PodSample {
            addresses: vec!["10.42.1.5".parse()?],
            ..PodSample::from_pod(&workload["spec"]["template"])
        };
        let change = ServiceChange {
            name: "web".into(),
            revision: text(&self.admin.get(SERVICE).await?.json(), "metadata.resourceVersion").parse()?,
            reason: Some(Reason::Asleep),
            detail: None,
            record: Some(Record {
                workloads: vec![reference.clone()],
                pods: vec![pod],
                ..Record::default()
            }),
            footprint: None,
        };
        let suspend = vec![(reference, text(&workload, "metadata.resourceVersion").into())];
        Ok(Transition {
            services: vec![change],
            suspend,
            restore: Vec::new(),
        })
    }

    async fn commit(&self, transition: &Transition) -> u16 {
        let committed = self
            .cluster
            .server
            .registry()
            .commit_sleep(&RequestContext::default(), "default", transition)
            .await;
        committed.map_or_else(|status| status.code, |_| 200)
    }

    async fn sleep(&self) -> Result<()> {
        assert_eq!(self.commit(&self.prepare().await?).await, 200);
        Ok(())
    }

    /// Returns the desired and the saved replicas.
    async fn replicas(&self) -> Result<Value> {
        let workload = self.admin.get(WORKLOAD).await?.json();
        Ok(json!([
            workload["spec"]["replicas"],
            workload["metadata"]["annotations"][SAVED_REPLICAS]
        ]))
    }

    /// Puts the Service to sleep, and returns "woken" or else the verdict on a client.
    async fn demand(&self, client: &str) -> Result<String> {
        self.sleep().await?;
        let demand = json!({"namespace": "default", "name": "web", "port": 80, "client": client});
        let answer = self.node.post(WAKE_PATH, &demand).await?.json();
        let is_woken = self.replicas().await? == json!([3, null]);
        Ok(if is_woken {
            "woken"
        } else {
            text(&answer, "verdict")
        }
        .into())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_are_checked_and_clients_cannot_write_the_state() -> Result<()> {
    let fixture = Fixture::new().await?;
    let Fixture { cluster, admin, .. } = &fixture;
    fixture.sleep().await?;
    let rule = json!({"apiGroups": [""], "resources": ["services", "services/status"], "verbs": ["patch"]});
    grant(admin, "services", "editor", rule).await?;
    let editor = cluster.client(Some(&cluster.identity("editor", &[])?))?;
    let stored = admin.get(SERVICE).await?.json();
    for path in [SERVICE, &format!("{SERVICE}/status")] {
        for forged in [
            annotated(RECORD, "{}"),
            annotated(RECORD, ()),
            json!({"status": {"conditions": null}}),
        ] {
            let written = admin.patch(path, MERGE, &forged).await?.json();
            assert_eq!(
                written["metadata"]["annotations"],
                stored["metadata"]["annotations"]
            );
            assert_eq!(written["status"], stored["status"]);
        }
        assert_eq!(
            admin
                .patch(path, MERGE, &annotated(SLEEP_AFTER, "1d"))
                .await?
                .code,
            422
        );
        let refused = editor
            .patch(path, MERGE, &annotated(SLEEP_AFTER, "1s"))
            .await?
            .json();
        assert!(
            text(&refused, "message").contains("deployments/scale"),
            "{refused}"
        );
    }
    assert_eq!(
        editor
            .patch(SERVICE, MERGE, &json!({"spec": {"selector": {"app": "db"}}}))
            .await?
            .code,
        403
    );
    let udp = json!({"spec": {"ports": [{"port": 53, "protocol": "UDP"}]}});
    assert!(
        editor
            .patch(SERVICE, MERGE, &udp)
            .await?
            .warnings()
            .contains("UDP")
    );
    fixture.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_to_a_sleeping_workload_keep_restore_or_replace_its_replicas() -> Result<()> {
    let fixture = Fixture::new().await?;
    let Fixture { cluster, admin, .. } = &fixture;
    for path in [SERVICE, WORKLOAD] {
        let stale = fixture.prepare().await?;
        admin.patch(path, MERGE, &annotated("note", "new")).await?;
        assert_eq!(fixture.commit(&stale).await, 409);
        assert_eq!(fixture.replicas().await?, json!([3, null]));
        assert!(admin.get(SERVICE).await?.json()["status"]["conditions"].is_null());
    }
    let scale = |spec: Value| json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"}, "spec": spec});
    for (suffix, format, patch, expected) in [
        ("?fieldManager=first", APPLY, deployment(0), json!([0, null])),
        ("?fieldManager=first", APPLY, deployment(2), json!([2, null])),
        ("?fieldManager=second", APPLY, deployment(3), json!([3, null])),
        (
            "",
            MERGE,
            json!({"metadata": {"annotations": null}}),
            json!([0, "3"]),
        ),
        (
            "",
            MERGE,
            json!({"spec": {"minReadySeconds": 1}}),
            json!([3, null]),
        ),
        ("", MERGE, json!({"spec": {"replicas": 0}}), json!([0, null])),
        (
            "/scale",
            MERGE,
            json!({"spec": {"replicas": 0}}),
            json!([0, null]),
        ),
        (
            "/scale",
            MERGE,
            json!({"spec": {"replicas": 5}}),
            json!([5, null]),
        ),
        (
            "/scale?fieldManager=third",
            APPLY,
            scale(json!({"replicas": 3})),
            json!([3, null]),
        ),
        (
            "/scale?fieldManager=fourth",
            APPLY,
            scale(json!({})),
            json!([0, "3"]),
        ),
        ("/status", MERGE, annotated(SAVED_REPLICAS, "99"), json!([0, "3"])),
    ] {
        fixture.sleep().await?;
        let code = admin
            .patch(&format!("{WORKLOAD}{suffix}"), format, &patch)
            .await?
            .code;
        assert_eq!(
            (code, fixture.replicas().await?),
            (200, expected),
            "{suffix} {patch}"
        );
    }
    for expected in [json!([0, "3"]), json!([3, null])] {
        cluster
            .server
            .registry()
            .restore_abandoned(&RequestContext::default(), "")
            .await?;
        assert_eq!(fixture.replicas().await?, expected);
        admin.delete(SERVICE, &json!({})).await?;
    }
    fixture.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_permitted_client_of_a_node_wakes_a_service() -> Result<()> {
    const POD: &str = "10.42.0.7";
    const OUTSIDE: &str = "192.0.2.1";
    let [controller, auth_url, anonymous] = Identity::ALL.map(|identity| identity.address().to_string());
    let from_system =
        json!({"from": [{"namespaceSelector": {"matchLabels": {NAMESPACE_NAME: "kube-system"}}}]});
    let fixture = Fixture::new().await?;
    let Fixture { admin, node, .. } = &fixture;
    for (client, name, code) in [
        (admin, "web", 403),
        (node, "a/b", 400),
        (node, &"a".repeat(2000), 413),
    ] {
        let demand = json!({"namespace": "default", "name": name, "port": 80});
        assert_eq!(client.post(WAKE_PATH, &demand).await?.code, code);
    }
    let host = json!({"metadata": {"name": "n1"}, "spec": {"podCIDR": "10.42.0.0/24", "podCIDRs": ["10.42.0.0/24"]}});
    create(admin, "/api/v1/nodes", host).await?;
    for name in ["client", "starting"] {
        let pod = json!({"metadata": {"name": name, "labels": {"app": "client"}},
        "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "c"}]}});
        create(admin, &format!("{DEFAULT}/pods"), pod).await?;
    }
    let status = json!({"status": {"podIP": POD, "podIPs": [{"ip": POD}]}});
    admin
        .patch(&format!("{DEFAULT}/pods/client/status"), MERGE, &status)
        .await?;

    let app = |name| json!({"podSelector": {"matchLabels": {"app": name}}});
    let block = |cidr, except| json!({"ipBlock": {"cidr": cidr, "except": [except]}});
    for (kind, rule, client, expected) in [
        ("Ingress", json!({"from": [app("client")]}), POD, "woken"),
        ("Ingress", json!({"from": [app("other")]}), POD, "denied"),
        (
            "Ingress",
            json!({"from": [{"namespaceSelector": {}}]}),
            POD,
            "woken",
        ),
        (
            "Ingress",
            json!({"from": [{"namespaceSelector": {}}]}),
            OUTSIDE,
            "denied",
        ),
        (
            "Ingress",
            json!({"from": [{"namespaceSelector": {"matchLabels": {"a": "b"}}}]}),
            POD,
            "denied",
        ),
        (
            "Ingress",
            json!({"from": [block("192.0.2.0/24", "192.0.2.8/29")]}),
            OUTSIDE,
            "woken",
        ),
        (
            "Ingress",
            json!({"from": [block("192.0.2.0/24", "192.0.2.0/29")]}),
            OUTSIDE,
            "denied",
        ),
        (
            "Ingress",
            json!({"ports": [{"port": 8000, "endPort": 9000}]}),
            POD,
            "woken",
        ),
        (
            "Ingress",
            json!({"ports": [{"port": 80}, {"protocol": "UDP"}]}),
            POD,
            "denied",
        ),
        (
            "Egress",
            json!({"to": [app("web")], "ports": [{"port": "http"}]}),
            POD,
            "woken",
        ),
        (
            "Egress",
            json!({"to": [block("0.0.0.0/0", "10.0.0.0/8")]}),
            POD,
            "denied",
        ),
        (
            "Ingress",
            json!({"from": [app("client")]}),
            &*controller,
            "denied",
        ),
        ("Ingress", from_system.clone(), &*controller, "woken"),
        ("Ingress", from_system.clone(), &*auth_url, "denied"),
        ("Ingress", from_system, &*anonymous, "denied"),
        ("Ingress", json!({}), &*anonymous, "woken"),
        ("Egress", json!({"to": [app("other")]}), "10.42.0.0", "woken"),
        // This address may be that of the pod without an address, or that of `skiff exec`.
        ("Egress", json!({}), "10.42.0.8", "woken"),
        ("Egress", json!({"to": [app("other")]}), "10.42.0.8", "hold"),
    ] {
        let spec = json!({"podSelector": {}, "policyTypes": [kind], kind.to_lowercase(): [rule]});
        create(admin, POLICIES, json!({"metadata": {"name": "p"}, "spec": spec})).await?;
        assert_eq!(fixture.demand(client).await?, expected, "{client} {spec}");
        admin.delete(&format!("{POLICIES}/p"), &json!({})).await?;
    }
    for (key, value, client) in [
        (IGNORE_NAMESPACES, "default", POD),
        (IGNORE_SOURCES, OUTSIDE, OUTSIDE),
    ] {
        assert_eq!(fixture.demand(client).await?, "woken");
        admin.patch(SERVICE, MERGE, &annotated(key, value)).await?;
        assert_eq!(fixture.demand(client).await?, "denied");
    }
    fixture.cluster.stop().await;
    Ok(())
}

/// Installs a policy that allows Deployments two replicas, and waits until it applies.
async fn allow_two_replicas(admin: &Client) -> Result<()> {
    const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
    let rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"],
        "resources": ["deployments", "deployments/scale"]});
    let policy = json!({"matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "!has(object.spec.replicas) || object.spec.replicas <= 2"}]});
    let binding = json!({"policyName": "few", "validationActions": ["Deny"]});
    for (plural, spec) in [("policies", policy), ("policybindings", binding)] {
        let object = json!({"metadata": {"name": "few"}, "spec": spec});
        create(admin, &format!("{GROUP}/validatingadmission{plural}"), object).await?;
    }
    let mut probe = deployment(3);
    probe["metadata"]["name"] = "probe".into();
    let dry_run = format!("{WORKLOADS}?dryRun=All");
    eventually("the policy applies", async || {
        Ok(admin.post(&dry_run, &probe).await?.code == 422)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wake_is_admitted_as_a_scale() -> Result<()> {
    let fixture = Fixture::new().await?;
    let Fixture { admin, node, .. } = &fixture;
    fixture.sleep().await?;
    allow_two_replicas(admin).await?;
    let demand = json!({"namespace": "default", "name": "web", "port": 80});
    let answer = node.post(WAKE_PATH, &demand).await?.json();
    assert!(text(&answer, "message").contains("denied request"), "{answer}");
    assert_eq!(fixture.replicas().await?, json!([0, "3"]));
    // In this state the controller retries, and reports the refusal.
    let service = admin.get(SERVICE).await?.json();
    assert_eq!(service["status"]["conditions"][0]["reason"], "Waking");
    fixture.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_writes_of_the_saved_replicas_get_a_workload_past_a_policy() -> Result<()> {
    let (cluster, admin) = cluster().await?;
    let tenant = tenant(&cluster, &admin).await?;
    allow_two_replicas(&admin).await?;
    let exported = |saved: &str| {
        let mut workload = deployment(0);
        workload["metadata"]["annotations"] = json!({SAVED_REPLICAS: saved});
        workload
    };
    assert_eq!(tenant.post(WORKLOADS, &exported("5")).await?.code, 422);
    assert_eq!(
        create(&tenant, WORKLOADS, exported("2")).await?["spec"]["replicas"],
        2
    );

    let registry = cluster.server.registry();
    let ctx = RequestContext::default();
    let rng = &mut StdRng::seed_from_u64(1);
    for step in 0..150 {
        let saved = *["1", "2", "5", "+5", "0", "-1", "many"].choose(rng).unwrap();
        let owner = json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "a", "uid": "a", "controller": true}]);
        let owned = json!({"metadata": {"ownerReferences": rng.random_bool(0.5).then_some(owner)}});
        let apply = format!("{WORKLOAD}?fieldManager=test&force=true");
        match rng.random_range(0..7) {
            0 => {
                tenant.put(WORKLOAD, &exported(saved)).await?;
            }
            1 => {
                tenant.patch(WORKLOAD, MERGE, &exported(saved)).await?;
            }
            2 => {
                tenant.patch(&apply, APPLY, &exported(saved)).await?;
            }
            3 => {
                tenant
                    .patch(WORKLOAD, MERGE, &annotated(SAVED_REPLICAS, saved))
                    .await?;
            }
            4 => {
                tenant.patch(WORKLOAD, MERGE, &owned).await?;
            }
            5 => registry.restore_abandoned(&ctx, "").await?,
            _ => {
                let metadata = &admin.get(WORKLOAD).await?.json()["metadata"];
                let reference = WorkloadRef::new("apps/v1", "Deployment", metadata).unwrap();
                let transition = Transition {
                    suspend: vec![(reference, text(metadata, "resourceVersion").into())],
                    ..Transition::default()
                };
                registry.commit_sleep(&ctx, "default", &transition).await?;
            }
        }
        let workload = admin.get(WORKLOAD).await?.json();
        let saved = &workload["metadata"]["annotations"][SAVED_REPLICAS];
        assert!(workload["spec"]["replicas"].as_i64() <= Some(2), "step {step}");
        assert!(
            saved.is_null() || saved == "1" || saved == "2",
            "step {step}: {saved}"
        );
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_drains_only_workloads_that_the_user_who_opted_in_may_scale() -> Result<()> {
    let fixture = Fixture::new().await?;
    let Fixture { cluster, admin, .. } = &fixture;
    let rule = json!({"apiGroups": ["", "apps"], "resources": ["services", "statefulsets/scale"], "verbs": ["patch"]});
    grant(admin, "sets", "editor", rule).await?;
    let editor = cluster.client(Some(&cluster.identity("editor", &[])?))?;
    let tenant = tenant(cluster, admin).await?;
    for (client, after, code) in [
        (&editor, "2m", 403),
        (&tenant, "3m", 200),
        (&editor, "4m", 403),
        (admin, "5m", 200),
    ] {
        assert_eq!(
            client
                .patch(SERVICE, MERGE, &annotated(SLEEP_AFTER, after))
                .await?
                .code,
            200
        );
        let mut drain = fixture.prepare().await?;
        drain.services[0].reason = Some(Reason::Draining);
        drain.suspend.clear();
        assert_eq!(fixture.commit(&drain).await, code, "{after}");
    }
    fixture.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wake_does_not_wait_for_a_webhook_that_is_slower_than_the_node() -> Result<()> {
    let fixture = Fixture::new().await?;
    let Fixture { admin, node, .. } = &fixture;
    fixture.sleep().await?;
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let webhook = json!({"name": "slow.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "failurePolicy": "Ignore", "clientConfig": {"url": format!("https://{}", silent.local_addr()?)},
        "rules": [{"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["*/scale"]}]});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    create(
        admin,
        path,
        json!({"metadata": {"name": "slow"}, "webhooks": [webhook]}),
    )
    .await?;
    // A node gives up after three seconds, which cancels its request.
    let demand = json!({"namespace": "default", "name": "web", "port": 80});
    let _ = tokio::time::timeout(std::time::Duration::from_secs(3), node.post(WAKE_PATH, &demand)).await;
    eventually("the Service is Waking", async || {
        Ok(admin.get(SERVICE).await?.json()["status"]["conditions"][0]["reason"] == "Waking")
    })
    .await?;
    assert_eq!(fixture.replicas().await?, json!([0, "3"]));
    fixture.cluster.stop().await;
    Ok(())
}

//! Admission and conversion webhooks.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};

use super::{
    MERGE, cluster, create, definition, establish, version,
    webhook_server::{TlsServer, WebhookServer, patched},
};
use crate::{
    in_process::answers,
    support::{Client, Frames},
};

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A webhook for objects with the label `hooked`, whose name is its path.
pub(super) fn webhook(server: &WebhookServer, path: &str, resources: &[&str]) -> Value {
    json!({"name": format!("{path}.example.com"), "clientConfig": server.client_config(path), "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "objectSelector": {"matchLabels": {"hooked": "yes"}},
        "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": resources}]})
}

pub(super) async fn configure(admin: &Client, phase: &str, webhooks: &[Value]) -> anyhow::Result<String> {
    let path = format!("{CONFIGURATIONS}/{phase}webhookconfigurations");
    create(
        admin,
        &path,
        json!({"metadata": {"name": "test"}, "webhooks": webhooks}),
    )
    .await?;
    Ok(format!("{path}/test"))
}

pub(super) fn hooked(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"hooked": "yes"}}, "data": {"start": ""}})
}

fn admission(path: &str, request: &Value) -> Value {
    let name = request["name"].as_str().unwrap_or_default();
    match path {
        "count" => patched(
            json!([{"op": "add", "path": "/data/count", "value": request["object"]["data"].as_object().map_or(0, |d| d.len()).to_string()}]),
        ),
        "add" => patched(
            json!([{"op": "add", "path": "/data/added", "value": "x"}, {"op": "add", "path": "/metadata/uid", "value": "forged"}]),
        ),
        "privilege" => patched(json!([{"op": "add", "path": "/spec/hostPID", "value": true}])),
        "name" => patched(json!([{"op": "add", "path": "/metadata/name", "value": "chosen"}])),
        "hang" => Value::Null,
        _ if name == "bad" || request["subResource"].is_string() || request["operation"] == "DELETE" => {
            json!({"allowed": false, "status": {"code": 403, "message": "not this one"}, "warnings": ["mind the rules"]})
        }
        _ => json!({"allowed": true}),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_mutate_in_order_are_reinvoked_and_judge_the_final_object_once() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let server = WebhookServer::start(admission).await?;
    let mut count = webhook(&server, "count", &["configmaps"]);
    count["reinvocationPolicy"] = json!("IfNeeded");
    let mutating = configure(
        &admin,
        "mutating",
        &[count, webhook(&server, "add", &["configmaps"])],
    )
    .await?;
    configure(
        &admin,
        "validating",
        &[webhook(&server, "judge", &["configmaps"])],
    )
    .await?;

    create(&admin, MAPS, json!({"metadata": {"name": "unselected"}})).await?;
    let created = create(&admin, MAPS, hooked("good")).await?;
    assert_eq!(created["data"], json!({"start": "", "added": "x", "count": "3"}));
    assert_ne!(created["metadata"]["uid"], "forged");
    let seen = server.take();
    assert_eq!(
        seen.iter().map(|(path, _)| path).collect::<Vec<_>>(),
        ["count", "add", "count", "judge"]
    );
    for (path, request) in &seen {
        for field in ["uid", "creationTimestamp"] {
            let expected = (path == "judge").then(|| &created["metadata"][field]);
            assert_eq!(request["object"]["metadata"].get(field), expected, "{path}");
        }
    }
    assert_eq!(seen[3].1["object"]["data"], created["data"]);
    assert_eq!(
        seen[3].1["resource"],
        json!({"group": "", "version": "v1", "resource": "configmaps"})
    );
    assert!(
        server.connections.load(Ordering::Relaxed) < seen.len(),
        "connections are reused"
    );

    admin.delete(&mutating, &json!({})).await?;
    let denied = admin.post(&format!("{MAPS}?dryRun=All"), &hooked("bad")).await?;
    let message = r#"admission webhook "judge.example.com" denied the request: not this one"#;
    assert_eq!(
        (denied.code, denied.json()["message"].as_str()),
        (403, Some(message))
    );
    assert!(denied.warnings().contains("mind the rules"));
    assert!(matches!(server.take().as_slice(), [(_, request)] if request["dryRun"] == true));
    assert_eq!(admin.delete(&format!("{MAPS}/good"), &json!({})).await?.code, 403);
    let (_, request) = &server.take()[0];
    assert!(request["object"].is_null() && request["oldObject"]["metadata"]["name"] == "good");
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_security_sees_mutations_and_webhooks_see_subresources() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let server = WebhookServer::start(admission).await?;
    let labels = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}});
    admin.patch("/api/v1/namespaces/default", MERGE, &labels).await?;
    answers(&admin, "/api/v1/namespaces/default/serviceaccounts/default", 200).await?;
    let mut judge = webhook(
        &server,
        "judge",
        &["pods/exec", "pods/eviction", "pods/binding", "*/scale"],
    );
    judge["objectSelector"] = json!({});
    configure(&admin, "validating", &[judge]).await?;
    configure(&admin, "mutating", &[webhook(&server, "privilege", &["pods"])]).await?;

    let pods = "/api/v1/namespaces/default/pods";
    let spec = json!({"containers": [{"name": "c", "image": "i"}]});
    let refused = admin
        .post(pods, &json!({"metadata": hooked("p")["metadata"], "spec": spec}))
        .await?;
    assert!(
        refused.json()["message"]
            .as_str()
            .unwrap()
            .contains("hostPID=true"),
        "{:?}",
        refused.body
    );
    create(&admin, pods, json!({"metadata": {"name": "p"}, "spec": spec})).await?;
    let sets = "/apis/apps/v1/namespaces/default/replicasets";
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": spec});
    create(&admin, sets, json!({"metadata": {"name": "s"}, "spec": {"replicas": 0, "selector": {"matchLabels": {"a": "b"}}, "template": template}})).await?;
    server.take();

    let body = json!({"metadata": {"name": "p"}, "target": {"name": "n"}});
    for subresource in ["exec?command=sh&stdin=true", "eviction", "binding"] {
        assert_eq!(
            admin.post(&format!("{pods}/p/{subresource}"), &body).await?.code,
            403,
            "{subresource}"
        );
    }
    assert_eq!(
        admin
            .patch(
                &format!("{sets}/s/scale"),
                MERGE,
                &json!({"spec": {"replicas": 2}})
            )
            .await?
            .code,
        403
    );
    let seen = server.take();
    let kinds: Vec<_> = seen
        .iter()
        .map(|(_, request)| [&request["operation"], &request["object"]["kind"]])
        .collect();
    assert_eq!(
        kinds,
        [
            ["CONNECT", "PodExecOptions"],
            ["CREATE", "Eviction"],
            ["CREATE", "Binding"],
            ["UPDATE", "Scale"]
        ]
    );
    assert_eq!(seen[0].1["object"]["command"], json!(["sh"]));
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_webhook_is_named_or_ignored_and_can_always_be_deleted() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let server = WebhookServer::start(admission).await?;
    let stranger = WebhookServer::start(admission).await?;
    let mut untrusted = server.client_config("judge");
    untrusted["caBundle"] = stranger.client_config("")["caBundle"].clone();
    let absent = json!({"service": {"namespace": "default", "name": "absent"}});
    for (index, (config, cause)) in [
        (server.client_config("hang"), "deadline exceeded"),
        (untrusted, "TLS handshake"),
        (absent, "service \"absent\" not found"),
    ]
    .into_iter()
    .enumerate()
    {
        let mut dead = webhook(&server, "dead", &["*/*"]);
        dead["clientConfig"] = config;
        dead["objectSelector"] = json!({});
        dead["timeoutSeconds"] = json!(if index == 0 { 1 } else { 10 });
        let path = configure(&admin, "validating", std::slice::from_ref(&dead)).await?;
        let name = format!("map{index}");
        let failed = admin.post(MAPS, &hooked(&name)).await?;
        let message = failed.json()["message"].as_str().unwrap().to_owned();
        assert!(
            failed.code == 500 && message.contains("webhook \"dead.example.com\"") && message.contains(cause),
            "{message}"
        );
        assert_eq!(admin.delete(&path, &json!({})).await?.code, 200);
        dead["failurePolicy"] = json!("Ignore");
        configure(&admin, "validating", &[dead]).await?;
        create(&admin, MAPS, hooked(&name)).await?;
        admin.delete(&path, &json!({})).await?;
    }
    cluster.stop().await;
    Ok(())
}

/// `spec.size` of v1 is `spec.count` of v2.
fn conversion(path: &str, request: &Value) -> Value {
    if path != "convert" {
        return patched(json!([{"op": "replace", "path": "/spec/size", "value": 9}]));
    }
    let desired = &request["desiredAPIVersion"];
    let (from, to) = if desired == "example.com/v2" {
        ("size", "count")
    } else {
        ("count", "size")
    };
    let convert = |object: &Value| {
        let mut object = object.clone();
        (object["apiVersion"], object["spec"]) = (desired.clone(), json!({to: object["spec"][from]}));
        object
    };
    let objects: Vec<Value> = request["objects"]
        .as_array()
        .unwrap()
        .iter()
        .map(convert)
        .collect();
    json!({"result": {"status": "Success"}, "convertedObjects": objects})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conversion_webhook_serves_reads_writes_watches_and_equivalent_matches() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let server = WebhookServer::start(conversion).await?;
    let spec = |field: &str| json!({"type": "object", "properties": {field: {"type": "integer"}}});
    let mut crd = definition(
        "Widget",
        json!([
            version("v1", true, spec("size")),
            version("v2", false, spec("count"))
        ]),
    );
    crd["spec"]["conversion"] = json!({"strategy": "Webhook",
        "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": server.client_config("convert")}});
    establish(&admin, crd).await?;
    let mut resize = webhook(&server, "resize", &["widgets"]);
    resize["rules"][0]["apiVersions"] = json!(["v1"]);
    resize["rules"][0]["operations"] = json!(["CREATE"]);
    configure(&admin, "mutating", &[resize]).await?;
    let [v1, v2] =
        ["v1", "v2"].map(|version| format!("/apis/example.com/{version}/namespaces/default/widgets"));
    let mut watch = Frames::open(&admin, &format!("{v2}?watch=1")).await?;

    let widget = json!({"apiVersion": "example.com/v2", "kind": "Widget", "metadata": hooked("w")["metadata"], "spec": {"count": 1}});
    assert_eq!(create(&admin, &v2, widget).await?["spec"], json!({"count": 9}));
    assert_eq!(
        watch.next().await?.unwrap()["object"]["spec"],
        json!({"count": 9})
    );
    admin
        .patch(&format!("{v2}/w"), MERGE, &json!({"spec": {"count": 4}}))
        .await?;
    assert_eq!(
        admin.get(&format!("{v1}/w")).await?.json()["spec"],
        json!({"size": 4})
    );
    assert_eq!(
        admin.get(&v2).await?.json()["items"][0]["spec"],
        json!({"count": 4})
    );

    drop(server);
    answers(&admin, &v2, 500).await?;
    assert_eq!(
        admin.get(&v1).await?.code,
        200,
        "the storage version needs no webhook"
    );
    let crd = format!("{}/widgets.example.com", super::CRDS);
    admin.delete(&crd, &json!({})).await?;
    answers(&admin, &crd, 404).await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_on_quota_status_refuses_the_write_that_raises_the_usage() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let server = WebhookServer::start(|_, request| {
        let allowed = request["object"]["status"]["used"]["secrets"] != "2";
        json!({"allowed": allowed, "status": {"code": 403}})
    })
    .await?;
    configure(
        &admin,
        "validating",
        &[webhook(&server, "tree", &["resourcequotas/status"])],
    )
    .await?;
    let path = |rest: &str| format!("/api/v1/namespaces/default/{rest}");
    let quota = json!({"metadata": hooked("q")["metadata"], "spec": {"hard": {"secrets": "10"}}});
    create(&admin, &path("resourcequotas"), quota).await?;

    create(&admin, &path("secrets"), hooked("first")).await?;
    assert_eq!(admin.post(&path("secrets"), &hooked("second")).await?.code, 403);

    assert_eq!(admin.get(&path("secrets/second")).await?.code, 404);
    let quota = admin.get(&path("resourcequotas/q")).await?.json();
    assert_eq!(quota["status"]["used"]["secrets"], "1");
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_validating_webhook_sees_the_address_and_ports_that_a_service_gets() -> anyhow::Result<()> {
    let (_cluster, admin, _controllers) = cluster().await?;
    let server = WebhookServer::start(admission).await?;
    configure(&admin, "validating", &[webhook(&server, "judge", &["services"])]).await?;
    let ports = ["TCP", "UDP"]
        .map(|protocol| json!({"name": protocol.to_lowercase(), "port": 53, "protocol": protocol}));
    let service =
        json!({"metadata": hooked("dns")["metadata"], "spec": {"type": "NodePort", "ports": ports}});
    let made = create(
        &admin,
        "/api/v1/namespaces/default/services?fieldValidation=Strict",
        service,
    )
    .await?;
    let (_, request) = &server.take()[0];
    assert_eq!(request["object"]["spec"], made["spec"]);
    assert_eq!(request["options"]["fieldValidation"], "Strict");
    let [tcp, udp] = [0, 1].map(|index| made["spec"]["ports"][index]["nodePort"].as_u64().unwrap());
    assert_eq!(tcp, udp);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mutating_webhook_sees_metadata_as_sent_and_may_name_the_object() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let server = WebhookServer::start(admission).await?;
    configure(&admin, "mutating", &[webhook(&server, "name", &["configmaps"])]).await?;
    assert_eq!(admin.post(MAPS, &json!({})).await?.code, 422);
    let created = create(&admin, MAPS, hooked("")).await?;
    assert_eq!(created["metadata"]["name"], "chosen");

    let path = format!("{MAPS}/chosen");
    assert_eq!(admin.put(&path, &hooked("chosen")).await?.json(), created);
    assert_eq!(admin.put(&path, &created).await?.json(), created);
    let seen = server.take();
    for field in ["uid", "resourceVersion", "creationTimestamp"] {
        assert_eq!(seen[1].1["object"]["metadata"].get(field), None);
        assert_eq!(seen[2].1["object"]["metadata"][field], created["metadata"][field]);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn admission_and_conversion_reach_a_webhook_through_its_service() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let server = WebhookServer::start(conversion).await?;
    let service =
        json!({"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": "127.0.0.1"}});
    create(&admin, "/api/v1/namespaces/default/services", service).await?;
    let spec = |field: &str| json!({"type": "object", "properties": {field: {"type": "integer"}}});
    let versions = json!([
        version("v1", true, spec("size")),
        version("v2", false, spec("count"))
    ]);
    let mut crd = definition("Widget", versions);
    crd["spec"]["conversion"] = json!({"strategy": "Webhook",
        "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": server.service_config("convert")}});
    establish(&admin, crd).await?;
    let mut resize = webhook(&server, "resize", &["widgets"]);
    resize["clientConfig"] = server.service_config("resize");
    configure(&admin, "mutating", &[resize]).await?;

    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": hooked("w")["metadata"], "spec": {"size": 1}});
    create(&admin, "/apis/example.com/v1/namespaces/default/widgets", widget).await?;

    let converted = admin
        .get("/apis/example.com/v2/namespaces/default/widgets/w")
        .await?;
    assert_eq!(converted.json()["spec"], json!({"count": 9}));
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_webhook_sees_a_review() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let server = WebhookServer::start(|_, _| json!({"allowed": false})).await?;
    let mut deny = webhook(&server, "deny", &["*/*"]);
    deny["objectSelector"] = json!({});
    for phase in ["mutating", "validating"] {
        configure(&admin, phase, std::slice::from_ref(&deny)).await?;
    }
    assert_eq!(admin.post(MAPS, &hooked("a")).await?.code, 400);
    let access = json!({"spec": {"nonResourceAttributes": {"verb": "get", "path": "/"}}});
    create(
        &admin,
        "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
        access,
    )
    .await?;
    let token = json!({"spec": {"token": "unknown"}});
    create(&admin, "/apis/authentication.k8s.io/v1/tokenreviews", token).await?;
    cluster.stop().await;
    Ok(())
}

/// A validating webhook is the only party that learns a generated name before it is stored.
#[tokio::test(flavor = "multi_thread")]
async fn a_generated_name_that_is_taken_is_generated_again() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    let racer = admin.clone();
    let is_first = Arc::new(AtomicBool::new(true));
    let server = TlsServer::start(move |request| {
        let racer = racer.clone();
        let is_first = is_first.swap(false, Ordering::Relaxed);
        async move {
            let body = request.collect().await.unwrap().to_bytes();
            let mut review: Value = serde_json::from_slice(&body).unwrap();
            if is_first {
                let taken = json!({"metadata": {"name": review["request"]["name"]}});
                create(&racer, MAPS, taken).await.unwrap();
            }
            review["response"] = json!({"uid": review["request"]["uid"], "allowed": true});
            Ok(http::Response::new(Full::from(review.to_string())))
        }
    })
    .await?;
    let mut hook = webhook(&WebhookServer::start(admission).await?, "racer", &["configmaps"]);
    hook["clientConfig"] = server.client_config("racer");
    configure(&admin, "validating", &[hook]).await?;

    let object = json!({"metadata": {"generateName": "map-", "labels": {"hooked": "yes"}}});
    create(&admin, MAPS, object).await?;

    let list = admin.get(MAPS).await?.json();
    let names = list["items"].as_array().unwrap().iter();
    let generated = names.filter(|map| map["metadata"]["name"].as_str().unwrap().starts_with("map-"));
    assert_eq!(generated.count(), 2);
    cluster.stop().await;
    Ok(())
}

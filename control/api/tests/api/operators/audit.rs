//! The annotations of audit events.

use std::fs;

use serde_json::{Value, json};

use super::{
    create,
    policies::{checked, constraints, install},
    webhook_server::{WebhookServer, patched},
    webhooks::{configure, hooked, webhook},
};
use crate::support::{Answer, Cluster, eventually};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A server that logs the metadata of every request.
struct Audited {
    cluster: Cluster,
    files: tempfile::TempDir,
}

impl Audited {
    async fn start() -> anyhow::Result<Self> {
        let files = tempfile::tempdir()?;
        let audit = skiff_api::audit::Config {
            policy: files.path().join("policy"),
            path: files.path().join("log"),
            unconfirmed_path: None,
            follows_links: true,
            rotation: skiff_api::audit::Rotation {
                max_size: 1,
                max_backups: 0,
                max_age: 0,
            },
        };
        let policy =
            json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]});
        fs::write(&audit.policy, policy.to_string())?;
        let cluster = Cluster::start_configured(|config| config.audit = Some(audit)).await?;
        Ok(Self { cluster, files })
    }

    /// Waits for the last event of a request, and returns its annotations without those of the authorizer.
    async fn annotations(&self, answer: &Answer) -> anyhow::Result<Value> {
        let id = answer.headers["audit-id"].to_str()?;
        let event = || {
            let log = fs::read_to_string(self.files.path().join("log")).ok()?;
            let mut events = log
                .lines()
                .filter_map(|line| serde_json::from_str::<Value>(line).ok());
            events.find(|event| event["auditID"] == id && event["stage"] == "ResponseComplete")
        };
        eventually("the event is written", async || Ok(event().is_some())).await?;
        let mut annotations = event().unwrap()["annotations"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        annotations.retain(|key, _| !key.starts_with("authorization.k8s.io/"));
        Ok(annotations.into())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_and_annotations_reach_the_audit_log() -> anyhow::Result<()> {
    let audited = Audited::start().await?;
    let admin = audited.cluster.admin()?;
    let policy = json!({"matchConstraints": constraints("configmaps", &["CREATE"]), "validations": [{"expression": "false"}],
        "auditAnnotations": [{"key": "a", "valueExpression": "object.data.a"}, {"key": "none", "valueExpression": "null"}]});
    install(
        &admin,
        "validating",
        "noted",
        policy,
        json!({"validationActions": ["Audit"]}),
    )
    .await?;

    let answer = admin.post(MAPS, &checked("a", json!({"a": "seen"}))).await?;

    assert_eq!(answer.code, 201);
    let failures = json!([{"message": "failed expression: false", "policy": "noted", "binding": "noted",
        "expressionIndex": 0, "validationActions": ["Audit"]}]);
    let expected = json!({"noted/a": "seen", "validation.policy.admission.k8s.io/validation_failure": failures.to_string()});
    assert_eq!(audited.annotations(&answer).await?, expected);
    audited.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_leave_their_annotations_mutations_and_ignored_failures() -> anyhow::Result<()> {
    let audited = Audited::start().await?;
    let admin = audited.cluster.admin()?;
    let server = WebhookServer::start(|path, _| match path {
        "add" => patched(json!([{"op": "add", "path": "/data/added", "value": "x"}])),
        "judge" => json!({"allowed": false, "auditAnnotations": {"rule": "7", "not a key": "x"}}),
        // The patch lacks its type, so the response is invalid.
        _ => json!({"allowed": true, "patch": "e30="}),
    })
    .await?;
    let elsewhere = webhook(&server, "elsewhere", &["secrets"]);
    let mut broken = webhook(&server, "broken", &["configmaps"]);
    broken["failurePolicy"] = json!("Ignore");
    for (phase, last) in [("mutating", "add"), ("validating", "judge")] {
        let webhooks = [
            elsewhere.clone(),
            broken.clone(),
            webhook(&server, last, &["configmaps"]),
        ];
        configure(&admin, phase, &webhooks).await?;
    }

    let answer = admin.post(MAPS, &hooked("a")).await?;

    let call = |name: &str, mutated: bool| {
        json!({"configuration": "test", "webhook": name, "mutated": mutated}).to_string()
    };
    let expected = json!({
        "mutation.webhook.admission.k8s.io/round_0_index_1": call("broken.example.com", false),
        "failed-open.mutation.webhook.admission.k8s.io/round_0_index_1": "broken.example.com",
        "mutation.webhook.admission.k8s.io/round_0_index_2": call("add.example.com", true),
        "failed-open.validating.webhook.admission.k8s.io/round_0_index_0": "broken.example.com",
        "judge.example.com/rule": "7",
    });
    assert_eq!(audited.annotations(&answer).await?, expected);
    audited.cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_at_an_unsafe_delete_is_marked() -> anyhow::Result<()> {
    let audited = Audited::start().await?;
    let admin = audited.cluster.admin()?;
    create(&admin, MAPS, hooked("a")).await?;
    let options = json!({"ignoreStoreReadErrorWithClusterBreakingPotential": true});
    let answer = admin.delete(&format!("{MAPS}/a"), &options).await?;
    let expected = json!({"apiserver.k8s.io/unsafe-delete-ignore-read-error": ""});
    assert_eq!(audited.annotations(&answer).await?, expected);
    audited.cluster.stop().await;
    Ok(())
}

//! The audit log's records of impersonation and Pod Security.

use serde_json::{Value, json};
use skiff_api::audit;
use tempfile::TempDir;

use super::{Answer, Cluster, DEFAULT, MERGE, create, eventually, named, pod};

/// Starts a cluster that logs the metadata of every request into the returned folder.
async fn audited() -> anyhow::Result<(Cluster, TempDir)> {
    let files = tempfile::tempdir()?;
    let config = audit::Config {
        policy: files.path().join("policy"),
        path: files.path().join("log"),
        unconfirmed_path: None,
        follows_links: true,
        rotation: audit::Rotation {
            max_size: 1,
            max_backups: 0,
            max_age: 0,
        },
    };
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"],
        "rules": [{"level": "Metadata"}]});
    std::fs::write(&config.policy, policy.to_string())?;
    let cluster = Cluster::start_configured(|server| server.audit = Some(config)).await?;
    Ok((cluster, files))
}

/// Waits for the event of an answered request.
async fn event(files: &TempDir, answer: &Answer) -> anyhow::Result<Value> {
    let id = answer.headers["audit-id"].to_str()?;
    let mut found = None;
    eventually("the event is written", async || {
        let log = std::fs::read_to_string(files.path().join("log"))?;
        let mut events = log
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        found = events.find(|event| event["auditID"] == id);
        Ok(found.is_some())
    })
    .await?;
    Ok(found.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_names_the_constraint_of_an_impersonation() -> anyhow::Result<()> {
    let (cluster, files) = audited().await?;
    let admin = cluster.admin()?;
    for (group, expected) in [
        ("dev", json!({"impersonationConstraint": "impersonate:user-info"})),
        ("system:masters", Value::Null),
    ] {
        let headers = [("impersonate-user", "ann"), ("impersonate-group", group)];
        let event = event(&files, &admin.send("GET", "/api", &headers, "").await?).await?;
        assert_eq!(event["user"]["username"], "admin");
        assert_eq!(event["impersonatedUser"]["username"], "ann");
        assert_eq!(event["authenticationMetadata"], expected);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_mode_of_pod_security_follows_its_own_level_and_version() -> anyhow::Result<()> {
    const VIOLATIONS: &str = "pod-security.kubernetes.io/audit-violations";
    let (cluster, files) = audited().await?;
    let admin = cluster.admin()?;
    create(&admin, &format!("{DEFAULT}/serviceaccounts"), named("default")).await?;
    // The level `baseline` forbids the host of a probe since 1.34.
    let probe = json!({"tcpSocket": {"host": "example.com", "port": 80}});
    let probed = pod(
        "p",
        json!({"containers": [{"name": "c", "image": "i", "startupProbe": probe}]}),
    );
    let template = json!({"metadata": {"name": "t"}, "template": probed});
    for strict in ["enforce", "warn", "audit"] {
        let version = |mode: &str| if mode == strict { "v1.34" } else { "v1.33" };
        let mut labels = json!({});
        for mode in ["enforce", "warn", "audit"] {
            labels[format!("pod-security.kubernetes.io/{mode}")] = json!("baseline");
            labels[format!("pod-security.kubernetes.io/{mode}-version")] = json!(version(mode));
        }
        admin
            .patch(DEFAULT, MERGE, &json!({"metadata": {"labels": labels}}))
            .await?;
        for (plural, object) in [("pods", &probed), ("podtemplates", &template)] {
            let is_pod = plural == "pods";
            let answer = admin
                .post(&format!("{DEFAULT}/{plural}?dryRun=All"), object)
                .await?;
            assert_eq!(answer.code, if is_pod && strict == "enforce" { 403 } else { 201 });
            assert_eq!(answer.warnings().contains("baseline:v1.34"), strict == "warn");
            let annotations = event(&files, &answer).await?["annotations"].take();
            let violations = annotations[VIOLATIONS].as_str().unwrap_or_default();
            assert_eq!(
                violations
                    .starts_with("would violate PodSecurity \"baseline:v1.34\": probe or lifecycle host"),
                strict == "audit"
            );
            let enforced = is_pod.then(|| format!("baseline:{}", version("enforce")));
            assert_eq!(
                annotations["pod-security.kubernetes.io/enforce-policy"],
                json!(enforced)
            );
        }
    }
    cluster.stop().await;
    Ok(())
}

//! CertificateSigningRequests: validation, the subresources, and who may approve and sign.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::{MERGE, create};
use crate::support::{Client, Cluster, eventually};

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

fn request(name: &str, group: &str, signer: &str) -> anyhow::Result<Value> {
    let mut params = rcgen::CertificateParams::default();
    params
        .distinguished_name
        .push(rcgen::DnType::OrganizationName, group);
    let pem = params
        .serialize_request(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
        .pem()?;
    Ok(json!({"metadata": {"name": name},
        "spec": {"request": STANDARD.encode(pem), "signerName": signer, "usages": ["client auth"]}}))
}

fn certificate() -> anyhow::Result<Value> {
    let pem = rcgen::generate_simple_self_signed(["a".to_owned()])?.cert.pem();
    Ok(json!({"certificate": STANDARD.encode(pem)}))
}

fn conditions(types: &[&str]) -> Value {
    let conditions: Value = types
        .iter()
        .map(|kind| json!({"type": kind, "status": "True"}))
        .collect();
    json!({"conditions": conditions})
}

/// Patches the status through `path`. Returns the message of a refusal, or nothing.
async fn write(client: &Client, path: &str, status: Value) -> anyhow::Result<String> {
    let answer = client
        .patch(&format!("{REQUESTS}/{path}"), MERGE, &json!({"status": status}))
        .await?;
    Ok(answer.json()["message"].as_str().unwrap_or_default().to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let masters = request("a", "system:masters", CLIENT_SIGNER)?["spec"]["request"].take();
    let garbage = "-----BEGIN CERTIFICATE REQUEST-----\nYWJj\n-----END CERTIFICATE REQUEST-----\n";
    for (field, value, code, part) in [
        (
            "request",
            masters,
            403,
            "signer with system:masters group is not allowed",
        ),
        (
            "request",
            json!("YWJj"),
            422,
            "PEM block type must be CERTIFICATE REQUEST",
        ),
        (
            "request",
            json!(STANDARD.encode(garbage)),
            422,
            "does not contain a PKCS #10",
        ),
        ("usages", json!([]), 422, "spec.usages: Required value"),
        ("usages", json!(["x"]), 422, "spec.usages[0]: Unsupported value"),
        (
            "usages",
            json!(["any", "any"]),
            422,
            "spec.usages[1]: Duplicate value",
        ),
        (
            "signerName",
            json!("nope"),
            422,
            "fully qualified domain and path",
        ),
        ("signerName", json!("a/b"), 422, "at least two segments"),
        ("signerName", json!("a.b/c.D"), 422, "validating label \"D\""),
        ("signerName", json!("kubernetes.io/legacy-unknown"), 422, "legacy"),
        ("expirationSeconds", json!(599), 422, "less than 600 seconds"),
    ] {
        let mut object = request("a", "dev", CLIENT_SIGNER)?;
        object["spec"][field] = value;
        let answer = admin.post(REQUESTS, &object).await?;
        let message = answer.json()["message"].take();
        assert_eq!(answer.code, code, "{message}");
        assert!(message.as_str().unwrap_or_default().contains(part), "{message}");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_subresource_writes_its_own_part_for_the_signers_that_a_role_names() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let jane = cluster.client(Some(&cluster.identity("jane", &["dev"])?))?;
    let group = ["certificates.k8s.io"];
    let resources = ["", "/approval", "/status"].map(|part| format!("certificatesigningrequests{part}"));
    let role = json!({"metadata": {"name": "ca"}, "rules": [
        {"apiGroups": group, "verbs": ["*"], "resources": resources},
        {"apiGroups": group, "verbs": ["approve"], "resources": ["signers"], "resourceNames": ["example.com/*"]},
        {"apiGroups": group, "verbs": ["sign"], "resources": ["signers"], "resourceNames": ["example.com/own"]}]});
    create(&admin, &format!("{RBAC}/clusterroles"), role).await?;
    let binding = json!({"metadata": {"name": "ca"}, "roleRef": {"kind": "ClusterRole", "name": "ca"},
        "subjects": [{"kind": "User", "name": "jane"}]});
    create(&admin, &format!("{RBAC}/clusterrolebindings"), binding).await?;
    eventually("the role applies", async || {
        Ok(jane.get(REQUESTS).await?.code == 200)
    })
    .await?;

    for (name, signer) in [("own", "example.com/own"), ("client", CLIENT_SIGNER)] {
        let mut forged = request(name, "dev", signer)?;
        forged["spec"]["username"] = json!("admin");
        forged["spec"]["extra"] = json!({"scope": ["all"]});
        forged["status"] = conditions(&["Approved"]);
        let created = create(&jane, REQUESTS, forged).await?;
        let spec = &created["spec"];
        assert_eq!(
            json!([
                spec["username"],
                spec["groups"],
                spec["extra"]["scope"],
                created["status"]
            ]),
            json!(["jane", ["dev", "system:authenticated"], null, {}])
        );
    }
    let issued = certificate()?;
    for (path, status, refusal) in [
        (
            "client/approval",
            conditions(&["Approved"]),
            "not permitted to approve",
        ),
        ("client/status", certificate()?, "not permitted to sign"),
        ("own", conditions(&["Denied"]), ""),
        ("own/status", conditions(&["Approved"]), "may not add"),
        (
            "own/approval",
            conditions(&["Approved", "Denied"]),
            "mutually exclusive",
        ),
        ("own/approval", conditions(&["Approved"]), ""),
        ("own/approval", conditions(&["Denied"]), "may not remove"),
        ("own/approval", certificate()?, ""),
        (
            "own/status",
            json!({"conditions": [{"type": "Approved", "status": "True", "reason": "Edited"}]}),
            "",
        ),
        (
            "own/status",
            json!({"certificate": "YWJj"}),
            "at least one CERTIFICATE",
        ),
        ("own/status", issued.clone(), ""),
        (
            "own/status",
            certificate()?,
            "may not modify existing certificate",
        ),
    ] {
        let message = write(&jane, path, status).await?;
        assert!(
            message.contains(refusal) && message.is_empty() == refusal.is_empty(),
            "{path}: {message}"
        );
    }
    let respecified = json!({"spec": {"signerName": CLIENT_SIGNER}});
    assert_eq!(
        jane.patch(&format!("{REQUESTS}/own/approval"), MERGE, &respecified)
            .await?
            .code,
        200
    );

    let found = jane
        .get(&format!(
            "{REQUESTS}?fieldSelector=spec.signerName%3Dexample.com/own"
        ))
        .await?
        .json();
    assert_eq!(found["items"].as_array().map(Vec::len), Some(1));
    let status = &found["items"][0]["status"];
    assert_eq!(status["certificate"], issued["certificate"]);
    let approved = &status["conditions"][0];
    assert!(
        approved["reason"].is_null() && approved["lastUpdateTime"].is_string(),
        "{approved}"
    );
    assert!(approved["lastTransitionTime"].is_string(), "{approved}");
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_records_the_whole_identity_of_its_author() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let headers = [
        ("impersonate-user", "jane"),
        ("impersonate-uid", "7"),
        ("impersonate-group", "system:masters"),
        ("impersonate-extra-team", "blue"),
        ("content-type", "application/json"),
    ];
    let body = request("a", "dev", CLIENT_SIGNER)?.to_string();
    let spec = cluster
        .admin()?
        .send("POST", REQUESTS, &headers, body)
        .await?
        .json()["spec"]
        .take();
    assert_eq!(
        json!([spec["username"], spec["uid"], spec["groups"][0], spec["extra"]]),
        json!(["jane", "7", "system:masters", {"team": ["blue"]}])
    );
    cluster.stop().await;
    Ok(())
}

//! ClusterTrustBundles and PodCertificateRequests: their contents, and the permissions on their signer.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::{Value, json};

use super::{MERGE, create};
use crate::{
    in_process::answers,
    support::{Client, Cluster},
};

const BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";

/// A user who may write both kinds, but attest and sign only for the signers of `allowed.example.com`.
async fn signer(cluster: &Cluster) -> anyhow::Result<Client> {
    let admin = cluster.admin()?;
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let groups = ["certificates.k8s.io"];
    let role = json!({"metadata": {"name": "signer"}, "rules": [
        {"apiGroups": groups, "verbs": ["*"], "resources": ["clustertrustbundles", "podcertificaterequests/status"]},
        {"apiGroups": groups, "verbs": ["attest", "sign"], "resources": ["signers"], "resourceNames": ["allowed.example.com/*"]}]});
    create(&admin, &format!("{rbac}/clusterroles"), role).await?;
    let binding = json!({"metadata": {"name": "signer"}, "roleRef": {"kind": "ClusterRole", "name": "signer"},
        "subjects": [{"kind": "User", "name": "signer"}]});
    create(&admin, &format!("{rbac}/clusterrolebindings"), binding).await?;
    let client = cluster.client(Some(&cluster.identity("signer", &[])?))?;
    answers(&client, &format!("{REQUESTS}/absent/status"), 404).await?;
    Ok(client)
}

/// A certificate that is valid on 2030-01-01.
fn certificate(key: &KeyPair, is_ca: IsCa) -> anyhow::Result<String> {
    let mut params = CertificateParams::default();
    params.is_ca = is_ca;
    params.not_before = rcgen::date_time_ymd(2030, 1, 1);
    params.not_after = rcgen::date_time_ymd(2030, 1, 2);
    Ok(params.self_signed(key)?.pem())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bundle_needs_distinct_authorities_and_the_right_to_attest() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = signer(&cluster).await?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let ca = certificate(&key, IsCa::Ca(BasicConstraints::Unconstrained))?;
    for (domain, bundle, code) in [
        ("other.example.com", ca.clone(), 403),
        ("allowed.example.com", certificate(&key, IsCa::NoCa)?, 422),
        ("allowed.example.com", ca.repeat(2), 422),
        ("allowed.example.com", ca, 201),
    ] {
        let object = json!({"metadata": {"name": format!("{domain}:s:a")},
            "spec": {"signerName": format!("{domain}/s"), "trustBundle": bundle}});
        let answer = client.post(BUNDLES, &object).await?;
        assert_eq!(answer.code, code, "{:?}", answer.body);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_certificate_is_issued_once_and_for_the_requested_key() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = signer(&cluster).await?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let stub = STANDARD.encode(CertificateParams::default().serialize_request(&key)?.der());
    for (name, domain, seconds) in [
        ("allowed", "allowed", 86400),
        ("other", "other", 86400),
        ("short", "allowed", 3600),
    ] {
        let request = json!({"metadata": {"name": name}, "spec": {"signerName": format!("{domain}.example.com/s"),
            "podName": "p", "podUID": "1", "serviceAccountName": "s", "serviceAccountUID": "2", "nodeName": "n", "nodeUID": "3",
            "stubPKCS10Request": stub, "maxExpirationSeconds": seconds}});
        create(&cluster.admin()?, REQUESTS, request).await?;
    }
    let issued = |key: &KeyPair, refresh: &str| -> anyhow::Result<Value> {
        Ok(
            json!({"status": {"certificateChain": certificate(key, IsCa::NoCa)?, "beginRefreshAt": format!("2030-01-01T{refresh}:00Z"),
            "notBefore": "2030-01-01T00:00:00Z", "notAfter": "2030-01-02T00:00:00Z",
            "conditions": [{"type": "Issued", "status": "True", "reason": "Test", "lastTransitionTime": "2030-01-01T00:00:00Z"}]}}),
        )
    };
    for (name, patch, code) in [
        ("other", issued(&key, "12:00")?, 403),
        ("short", issued(&key, "12:00")?, 422),
        (
            "allowed",
            issued(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, "12:00")?,
            422,
        ),
        ("allowed", issued(&key, "00:05")?, 422),
        ("allowed", issued(&key, "12:00")?, 200),
        ("allowed", issued(&key, "13:00")?, 422),
    ] {
        let answer = client
            .patch(&format!("{REQUESTS}/{name}/status"), MERGE, &patch)
            .await?;
        assert_eq!(answer.code, code, "{:?}", answer.body);
    }
    Ok(())
}

//! `podCertificate` volumes, with the test as the signer.

use anyhow::{Context, Result};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use kube::api::{Patch, PatchParams};
use rcgen::{CertificateParams, CertificateSigningRequestParams, Issuer, KeyPair, PublicKeyData as _};
use serde_json::{Value, json};
use skiff_tests::{Cluster, eventually, shell_pod};

use crate::same;

skiff_tests::cases! {
    shared:
        a_pod_gets_the_certificate_for_its_key;
}

/// Returns the status of a request that is issued for two hours.
fn issue(request: &mut CertificateSigningRequestParams) -> Result<Value> {
    let start = Timestamp::from_second(Timestamp::now().as_second())?;
    let [refresh, end] = [1, 2].map(|hours| start + jiff::SignedDuration::from_hours(hours));
    request.params.not_before = std::time::SystemTime::from(start).into();
    request.params.not_after = std::time::SystemTime::from(end).into();
    let certificate = request.signed_by(&Issuer::new(
        CertificateParams::default(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    ))?;
    let [start, refresh, end] = [start, refresh, end].map(|time| time.to_string());
    Ok(
        json!({"certificateChain": certificate.pem(), "notBefore": start, "beginRefreshAt": refresh, "notAfter": end,
        "conditions": [{"type": "Issued", "status": "True", "reason": "Signed", "lastTransitionTime": start}]}),
    )
}

fn a_pod_gets_the_certificate_for_its_key(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let source = json!({"signerName": "example.com/pods", "keyType": "ECDSAP256", "keyPath": "key", "certificateChainPath": "chain", "user": 7});
    let mut pod = shell_pod("p", &cluster.image("v1")?, "sleep 1000");
    pod["spec"]["volumes"] = json!([{"name": "tls", "projected": {"sources": [{"podCertificate": source}]}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "tls", "mountPath": "/tls"}]);
    ns.apply(&[pod])?;

    let found = eventually("the request", || {
        ns.kubectl("get podcertificaterequests -o jsonpath={.items[0].metadata.name},{.items[0].spec.stubPKCS10Request}").succeeds()
    })?;
    let (name, stub) = found.trim().split_once(',').context("two fields")?;
    let mut request = CertificateSigningRequestParams::from_der(&STANDARD.decode(stub)?.into())?;
    let status = issue(&mut request)?;
    let api = ns.api::<PodCertificateRequest>();
    let patch = Patch::Merge(json!({"status": status}));
    cluster.block_on(api.patch_status(name, &PatchParams::default(), &patch))?;

    ns.wait_ready("p")?;
    same(
        ns.kubectl("exec p -- stat -Lc %u /tls/key").succeeds()?.trim(),
        "7",
    )?;
    let chain = ns.kubectl("exec p -- cat /tls/chain").succeeds()?;
    same(
        Some(chain.trim()),
        status["certificateChain"].as_str().map(str::trim),
    )?;
    let key = KeyPair::from_pem(&ns.kubectl("exec p -- cat /tls/key").succeeds()?)?;
    same(key.der_bytes(), request.public_key.der_bytes())
}

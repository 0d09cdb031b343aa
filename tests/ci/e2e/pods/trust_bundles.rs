//! ClusterTrustBundles in projected volumes.

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::json;
use skiff_tests::{Cluster, shell_pod};

use crate::has;

skiff_tests::cases! {
    shared:
        a_pod_gets_each_selected_certificate_once;
}

fn authority() -> Result<String> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok(params
        .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
        .pem())
}

fn a_pod_gets_each_selected_certificate_once(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let signer = format!("example.com/{}", ns.name());
    let prefix = format!("example.com:{}", ns.name());
    let bundle = |name: &str, certificates: String| {
        json!({"apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
            "metadata": {"name": format!("{prefix}:{name}"), "labels": {"name": name}},
            "spec": {"signerName": signer, "trustBundle": certificates}})
    };
    let sources = [
        json!({"path": "named", "user": 7, "name": format!("{prefix}:two")}),
        json!({"path": "all", "signerName": signer, "labelSelector": {}}),
        json!({"path": "labelled", "signerName": signer, "labelSelector": {"matchLabels": {"name": "one"}}}),
        json!({"path": "none", "signerName": signer, "optional": true}),
    ];
    let sources = sources.map(|source| json!({"clusterTrustBundle": source}));
    let mut pod = shell_pod("p", &cluster.image("v1")?, "sleep 1000");
    pod["spec"]["volumes"] = json!([{"name": "trust", "projected": {"sources": sources}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "trust", "mountPath": "/trust"}]);
    let shared = authority()?;
    ns.apply(&[
        bundle("one", shared.clone()),
        bundle("two", shared + authority()?.as_str()),
        pod,
    ])?;
    ns.wait_ready("p")?;
    let counts = ns.kubectl([
        "exec",
        "p",
        "--",
        "sh",
        "-c",
        "grep -c BEGIN /trust/*; stat -Lc owner:%u /trust/named",
    ]);
    has(
        &counts.succeeds()?,
        &["named:2", "all:2", "labelled:1", "none:0", "owner:7"],
    )
}

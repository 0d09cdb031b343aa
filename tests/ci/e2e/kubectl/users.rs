//! A team member gets a certificate of their own.

use std::fs;

use anyhow::{Result, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rcgen::{CertificateParams, DnType, KeyPair};
use serde_json::json;
use skiff_tests::{Cluster, eventually};

use crate::{has, has_columns};

skiff_tests::cases! {
    shared: an_approved_request_yields_a_certificate_that_rbac_knows;
}

fn an_approved_request_yields_a_certificate_that_rbac_knows(cluster: &Cluster) -> Result<()> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let dir = tempfile::tempdir()?;
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "jane");
    params
        .distinguished_name
        .push(DnType::OrganizationName, "csr-viewers");
    let request = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "jane"},
        "spec": {"request": STANDARD.encode(params.serialize_request(&key)?.pem()?), "usages": ["client auth"],
            "signerName": "kubernetes.io/kube-apiserver-client", "expirationSeconds": 3600}});
    cluster
        .kubectl_with_input("create -f -", request.to_string())
        .succeeds()?;
    let table = cluster.kubectl("get csr jane").succeeds()?;
    has_columns(
        &table,
        "NAME,AGE,SIGNERNAME,REQUESTOR,REQUESTEDDURATION,CONDITION",
    )?;
    has(&table, &["60m", "Pending"])?;

    cluster.kubectl("certificate approve jane").succeeds()?;
    eventually("it is issued", || {
        has(&cluster.kubectl("get csr jane").succeeds()?, &["Approved,Issued"])
    })?;
    let certificate = cluster
        .kubectl("get csr jane -o jsonpath={.status.certificate}")
        .succeeds()?;
    let kubeconfig = dir.path().join("kubeconfig");
    fs::copy(cluster.kubeconfig(), &kubeconfig)?;
    let as_jane = |line: &str| cluster.kubectl(format!("--kubeconfig {} {line}", kubeconfig.display()));
    for (field, data) in [
        ("certificate", certificate.trim()),
        ("key", &STANDARD.encode(key.serialize_pem())),
    ] {
        as_jane(&format!("config set users.jane.client-{field}-data {data}")).succeeds()?;
    }
    as_jane("config set-context --current --user jane").succeeds()?;

    cluster
        .kubectl("create rolebinding csr-viewers -n default --clusterrole view --group csr-viewers")
        .succeeds()?;
    eventually("the binding applies", || {
        has(&as_jane("get services -n default").succeeds()?, &["kubernetes"])
    })?;
    let refusal = as_jane("get secrets -n default").fails(1)?;
    ensure!(refusal.contains("User \"jane\" cannot list"), "{refusal}");
    Ok(())
}

//! `skiff image login`: lets this user's container engines push to the cluster's registry, and advertises it
//! (KEP-1755).
//!
//! `kind create` does not advertise the registry, because Tilt and Skaffold would then push to it, and fail
//! without this login.

use std::{
    io::Write as _,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use http::{Method, Request, header};
use kube::client::Body;
use serde_json::{Value, json};
use skiff_protocol::image::{GROUP, RESOURCE};

use super::remote::Remote;
use crate::{
    output::{self, error_chain, say},
    paths::find_real_program,
    requests,
};

/// The name of the ServiceAccount in `kube-system`, and of its role and binding.
const PUSHER: &str = "skiff-image-pusher";
const ACCOUNTS: &str = "/api/v1/namespaces/kube-system/serviceaccounts";
const PUBLIC_CONFIG_MAPS: &str = "/api/v1/namespaces/kube-public/configmaps";
const RBAC: &str = "rbac.authorization.k8s.io/v1";
const TOKEN_DAYS: u64 = 90;
/// The programs of each group share their logins.
const ENGINES: [&[&str]; 2] = [&["podman", "buildah", "skopeo"], &["docker"]];

pub async fn run(remote: &Remote, prints_token: bool) -> Result<()> {
    remote.send(Method::GET, "/v2/", Body::empty()).await?;
    let authority = remote.config.cluster_url.authority();
    let host = authority.context("the server's URL has no host")?.as_str();
    let token = create_token(remote)
        .await
        .context("create the account for pushes")?;
    if prints_token {
        say!("{token}");
        return Ok(());
    }
    trust(remote, host).context("install the cluster's CA for podman")?;
    let mut is_logged_in = false;
    for engine in ENGINES
        .iter()
        .filter_map(|group| group.iter().find(|name| find_real_program(name).is_some()))
    {
        match log_in(engine, host, &token) {
            Ok(()) => {
                say!("{engine} may push to {host} for {TOKEN_DAYS} days");
                is_logged_in = true;
            }
            Err(error) => eprintln!("skiff: warning: {engine} login: {error:#}"),
        }
    }
    ensure!(
        is_logged_in,
        "no container engine has logged in; --print-token gives the password for another client"
    );
    let hosting = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"localRegistryHosting.v1": format!("host: {}\n", json!(host))}});
    // The ConfigMap is applied without force, because the user may advertise another registry.
    if let Err(error) = apply(remote, PUBLIC_CONFIG_MAPS, "local-registry-hosting", hosting).await {
        eprintln!(
            "skiff: warning: the registry is not advertised to tools: {}",
            error_chain(&error)
        );
    }
    Ok(())
}

async fn apply(remote: &Remote, collection: &str, name: &str, object: Value) -> Result<()> {
    const QUERY: &str = "fieldManager=skiff-image-login";
    requests::apply(&remote.client, collection, name, QUERY, object).await
}

async fn create_token(remote: &Remote) -> Result<String> {
    let rule = json!({"apiGroups": [GROUP], "resources": [RESOURCE], "verbs": ["get", "create"]});
    let role = json!({"apiVersion": RBAC, "kind": "ClusterRole", "rules": [rule]});
    let binding = json!({
        "apiVersion": RBAC,
        "kind": "ClusterRoleBinding",
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": PUSHER},
        "subjects": [{"kind": "ServiceAccount", "namespace": "kube-system", "name": PUSHER}],
    });
    apply(remote, &format!("/apis/{RBAC}/clusterroles"), PUSHER, role).await?;
    let bindings = format!("/apis/{RBAC}/clusterrolebindings");
    apply(remote, &bindings, PUSHER, binding).await?;
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount"});
    apply(remote, ACCOUNTS, PUSHER, account).await?;
    let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": TOKEN_DAYS * 86_400}});
    let request =
        Request::post(format!("{ACCOUNTS}/{PUSHER}/token")).header(header::CONTENT_TYPE, "application/json");
    let request = request.body(serde_json::to_vec(&body)?)?;
    let issued: Value = remote.client.request(request).await?;
    let token = issued["status"]["token"].as_str();
    Ok(token.context("the response has no token")?.into())
}

/// Writes the CA where podman, buildah and skopeo look for this one registry. They ignore `XDG_CONFIG_HOME`
/// here.
fn trust(remote: &Remote, host: &str) -> Result<()> {
    let home = std::env::home_dir().context("no home directory")?;
    let dir = home.join(".config/containers/certs.d").join(host);
    let roots = remote.config.root_cert.iter().flatten();
    let roots: Vec<_> = roots
        .map(|der| pem::Pem::new("CERTIFICATE", der.clone()))
        .collect();
    std::fs::create_dir_all(&dir)?;
    output::save(&dir.join("skiff.crt"), |file| {
        Ok(file.write_all(pem::encode_many(&roots).as_bytes())?)
    })
}

fn log_in(engine: &str, host: &str, token: &str) -> Result<()> {
    let mut login = Command::new(engine);
    login.args(["login", "--username", "skiff", "--password-stdin", "--", host]);
    let mut child = login
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    // If the engine has exited, its message says more than a broken pipe.
    if let Some(mut input) = child.stdin.take() {
        let _ = input.write_all(token.as_bytes());
    }
    crate::process::stdout_of(&child.wait_with_output()?).map(drop)
}

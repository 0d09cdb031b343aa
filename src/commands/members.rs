//! Control-plane membership: `skiff server --join`, `skiff server list` and `skiff server remove`.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use hyper::Request;
use kube::Client;
use serde_json::{Value, json};
use skiff_control::{
    members::{JoinAnswer, JoinRequest, identity::Identity, record::Applicant, version::Version},
    pki,
};

use crate::{
    cli::{Format, FormatArgs, ServerArgs},
    cluster::FixedSettings,
    commands::server,
    join::{authority, pin, post},
    kubeconfig,
    paths::Paths,
};

const PATH: &str = "/skiff/v1/members";

/// Registers this server through an existing member, and saves the response. Can be retried after a kill at any point, because
/// the cluster identifies this server by its key. The cluster's keys are renamed into place last, atomically.
pub fn join(
    paths: &Paths,
    args: &ServerArgs,
    url: &str,
    token: &str,
    name: String,
    advertise: SocketAddr,
) -> Result<Identity> {
    let pin =
        pin(token, 'S').context("a server token is required (run `skiff token --server` on a server)")?;
    let unfinished = paths.data.join("pki.joining");
    let request = JoinRequest {
        token: token.to_owned(),
        applicant: Applicant {
            name,
            address: advertise,
            key: pki::prepare_member_key(&unfinished)?,
            version: Version::current(),
        },
        fixed: json!({
            "cluster_cidr": args.cluster_cidr.map(|cidr| cidr.trunc()),
            "service_cidr": args.service_cidr.map(|cidr| cidr.trunc()),
            "cluster_domain": args.cluster_domain,
        }),
    };
    let body = serde_json::to_value(&request)?;
    let (_, answer) = server::runtime()?
        .block_on(post(&authority(url)?, pin, &format!("{PATH}/join"), |_| body))
        .with_context(|| format!("join {url}"))?;
    let answer: JoinAnswer = serde_json::from_value(answer).context("parse the server's response")?;
    let fixed: FixedSettings =
        serde_json::from_value(answer.fixed).context("parse the cluster's settings")?;
    fixed.record(&paths.data)?;
    let identity = Identity {
        stored: false,
        id: answer.id,
        joined: true,
        recovered: false,
        members: answer.members,
    };
    identity.save(&paths.data)?;
    answer.keys.install(&unfinished)?;
    let keys = paths.pki();
    // Without the CA key, the directory is absent or left over from an earlier attempt.
    skiff_sys::tree::remove(&keys)?;
    skiff_support::atomic_file::rename_synced(&unfinished, &keys)
        .with_context(|| format!("rename {unfinished:?}"))?;
    tracing::info!(
        member = identity.id,
        "registered with the cluster; waiting to be added as a member"
    );
    Ok(identity)
}

/// Fetches the status of the members, which is in the response's `members` field.
pub async fn ask(client: &Client) -> Result<Value> {
    let request = Request::get(PATH).body(Vec::new())?;
    client.request(request).await.context("list the members")
}

/// Prints a line per member.
pub fn print(members: &Value) {
    crate::output::say!(
        "{:<4} {:<20} {:<24} {:<10} {:<32} VERSION",
        "ID",
        "NAME",
        "ADDRESS",
        "ROLE",
        "STATE"
    );
    for member in members.as_array().into_iter().flatten() {
        let text = |field: &str| member[field].as_str().unwrap_or_default().to_owned();
        let mut state = vec![
            if member["alive"] == true {
                "online"
            } else {
                "unreachable"
            }
            .to_owned(),
        ];
        if member["leader"] == true {
            state.push("leader".into());
        }
        if let Some(lag) = member["lag"].as_u64().filter(|lag| *lag > 0) {
            state.push(format!("{lag} entries behind"));
        }
        if member["removing"] == true {
            state.push("being removed".into());
        }
        crate::output::say!(
            "{:<4} {:<20} {:<24} {:<10} {:<32} {}",
            member["id"].to_string(),
            text("name"),
            text("address"),
            text("role"),
            state.join(", "),
            // A leader of release 0.1.0 reports no versions.
            member["version"].as_str().unwrap_or("unknown")
        );
    }
}

/// `skiff server list`.
pub fn list(paths: &Paths, args: &FormatArgs) -> Result<()> {
    let answer = server::runtime()?.block_on(async { ask(&kubeconfig::client(paths).await?).await })?;
    match args.output {
        Some(Format::Json) => crate::output::say!("{:#}", answer["members"]),
        None => print(&answer["members"]),
    }
    Ok(())
}

/// `skiff server remove`.
pub fn remove(paths: &Paths, id: u64) -> Result<()> {
    send(paths, Request::delete(format!("{PATH}/{id}")).body(Vec::new())?)?;
    crate::output::say!("removed member {id}");
    Ok(())
}

/// `skiff server revoke-node`.
pub fn revoke_node(paths: &Paths, node: &str) -> Result<()> {
    let body = serde_json::to_vec(&json!({ "node": node }))?;
    send(paths, Request::post(format!("{PATH}/revoke")).body(body)?)?;
    crate::output::say!("revoked the certificate of node {node}");
    Ok(())
}

/// `skiff server rotate-secrets-key`.
pub fn rotate_secrets_key(paths: &Paths) -> Result<()> {
    let request = Request::post(format!("{PATH}/rotate-secrets-key")).body(Vec::new())?;
    let answer = send(paths, request)?;
    crate::output::say!("re-encrypted {} Secrets with a new key", answer["secrets"]);
    Ok(())
}

/// `skiff server rotate-keys`.
pub fn rotate_keys(paths: &Paths) -> Result<()> {
    let body = serde_json::to_vec(&Value::Null)?;
    send(paths, Request::post(format!("{PATH}/rotate-keys")).body(body)?)?;
    crate::output::say!(
        "the cluster has new keys; the previous ones stay valid until `skiff server rotate-keys \
             --finish`.\nBefore that, replace every copy of the kubeconfig (`skiff kubeconfig`) and of the \
             join tokens (`skiff token`)"
    );
    Ok(())
}

/// `skiff server rotate-keys --finish`.
pub fn finish_key_rotation(paths: &Paths, force: bool) -> Result<()> {
    let body = serde_json::to_vec(&json!({ "force": force }))?;
    let request = Request::post(format!("{PATH}/rotate-keys/finish"));
    send(paths, request.body(body)?)?;
    crate::output::say!("key rotation finished; the previous keys are no longer valid");
    Ok(())
}

fn send(paths: &Paths, request: Request<Vec<u8>>) -> Result<Value> {
    server::local_runtime()?.block_on(async {
        let client = kubeconfig::client(paths).await?;
        let answer: Result<Value, kube::Error> = client.request(request).await;
        answer.map_err(|error| match error {
            kube::Error::Api(answer) => anyhow::anyhow!("{}", answer.message),
            other => other.into(),
        })
    })
}

//! The requests that change or list the members of the control plane.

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
    executor,
    join::{pin, post},
    kubeconfig,
    paths::Paths,
    requests,
    server_url::authority,
    settings::{FixedSettings, ServerArgs},
};

const PATH: &str = skiff_control::members::MEMBERS_PATH;

/// Registers this server through an existing member, and saves the response. Can be retried after a kill at
/// any point, because the cluster identifies this server by its key. The cluster's keys are renamed into
/// place last, atomically.
#[tracing::instrument(skip_all, fields(url = url))]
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
    let answer = executor::runtime()?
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
    requests::get(client, PATH).await.context("list the members")
}

/// Returns the member with this name in an answer of [`ask`].
pub fn find<'a>(answer: &'a Value, name: &str) -> Option<&'a Value> {
    answer["members"]
        .as_array()?
        .iter()
        .find(|member| member["name"] == name)
}

/// Removes a member of this machine's cluster, and says so.
pub fn remove(paths: &Paths, id: u64) -> Result<()> {
    executor::local_runtime()?.block_on(async { remove_through(&kubeconfig::client(paths).await?, id).await })
}

/// Removes a member, and says so.
pub async fn remove_through(client: &Client, id: u64) -> Result<()> {
    send(client, Request::delete(format!("{PATH}/{id}")).body(Vec::new())?).await?;
    crate::output::say!("removed member {id}");
    Ok(())
}

/// Posts to a path below [`PATH`], as the administrator of this machine's cluster.
pub fn request(paths: &Paths, operation: &str, body: &Value) -> Result<Value> {
    let request = Request::post(format!("{PATH}/{operation}")).body(serde_json::to_vec(body)?)?;
    executor::local_runtime()?.block_on(async { send(&kubeconfig::client(paths).await?, request).await })
}

/// Sends a request. An error of the API is reduced to its message.
async fn send(client: &Client, request: Request<Vec<u8>>) -> Result<Value> {
    client.request(request).await.map_err(|error| match error {
        kube::Error::Api(answer) => {
            crate::output::note_program(&answer.message);
            anyhow::anyhow!("{}", answer.message)
        }
        other => other.into(),
    })
}

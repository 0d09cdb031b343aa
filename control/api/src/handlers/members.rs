//! `/skiff/v1/raft` and `/skiff/v1/members`: streams between members, and an administrator's requests about
//! them.

use std::sync::Arc;

use http::Response;
use hyper_util::rt::TokioIo;
use skiff_protocol::release::{self, TooOld};

use super::stream::{leader, relay, require_upgrade};
use crate::{
    app::App,
    members::{
        ADDRESS_HEADER, Announcement, CLIENT_PATH, JOIN_PATH, MEMBERS_PATH, NODE_PATH, NODE_PROTOCOL,
        StreamKind, UPGRADE_PATH, VERSION_HEADER,
    },
    request::{Call, RequestInfo, accept::Accepted, below, body},
    response::{Answer, Body, switching},
    status::Status,
    tunnels::spawn_for_stream,
};

/// Whether a path is served here.
pub(crate) fn is_ours(info: &RequestInfo) -> bool {
    let is_below = |root| below(&info.path, root).is_some();
    is_below(StreamKind::Raft.path()) || is_below(MEMBERS_PATH)
}

/// Whether a request authenticates with a token in its body.
pub(crate) fn is_open(info: &RequestInfo) -> bool {
    info.path == JOIN_PATH && info.verb == "post"
}

/// Whether a path is restricted to members.
pub(crate) fn is_for_members(info: &RequestInfo) -> bool {
    info.path.starts_with(StreamKind::Raft.path()) || info.path.starts_with(NODE_PATH)
}

/// Answers an authorized request. `member` is the sender's ID if it is a member.
pub(crate) async fn answer(
    app: &Arc<App>,
    mut call: Call,
    member: Option<u64>,
) -> Result<Response<Body>, Status> {
    let members = app.members.clone().ok_or_else(Status::no_such_path)?;
    if let Some(node) = call.info.path.strip_prefix(NODE_PATH) {
        require_upgrade(call.request.headers(), NODE_PROTOCOL)?;
        let stream = app.dialer.tunnels.open(node).await?;
        let upgraded = hyper::upgrade::on(&mut call.request);
        let stop = app.stop.clone();
        // The relay runs on a shard, because this connection's thread carries Raft's heartbeats.
        app.shards.serve(async move {
            // The upgrade fails only if the client has left.
            let Ok(io) = upgraded.await else { return };
            // Either side may disconnect at any time, which the other sees as the end of its stream.
            stop.run_until_cancelled(relay(TokioIo::new(io), stream)).await;
        });
        return Ok(switching(NODE_PROTOCOL));
    }
    if call.info.path == CLIENT_PATH {
        member.ok_or_else(Status::unauthorized)?;
        return leader::accept(call);
    }
    if let Some(operation) = call.info.path.strip_prefix(UPGRADE_PATH) {
        member.ok_or_else(Status::unauthorized)?;
        let bytes = body::read(call.request.into_body()).await?;
        return crate::response::json(&super::upgrade::carry_out(app, operation, bytes).await?);
    }
    let kinds = [StreamKind::Raft, StreamKind::Snapshot];
    if let Some(kind) = kinds.into_iter().find(|kind| kind.path() == call.info.path) {
        let id = member.ok_or_else(Status::unauthorized)?;
        let headers = call.request.headers();
        require_upgrade(headers, kind.protocol())?;
        let text = |name| Some(headers.get(name)?.to_str().ok()?.to_owned());
        let announced = Announcement {
            address: text(ADDRESS_HEADER),
            version: text(VERSION_HEADER).unwrap_or_default(),
        };
        if !release::is_supported(&announced.version) {
            let address = announced.address.as_deref().unwrap_or("an unknown address");
            let refusal = TooOld(format!("the server at {address} (member {id})"));
            if app.old_peers.record(&call.certificate.key) {
                tracing::warn!("{refusal}");
            }
            return Err(refusal.into());
        }
        let upgraded = hyper::upgrade::on(&mut call.request);
        spawn_for_stream(async move {
            match upgraded.await {
                Ok(io) => members.accept(id, kind, &announced, Box::new(TokioIo::new(io))),
                Err(error) => tracing::debug!(id, %error, "the upgrade of a member's stream failed"),
            }
        });
        return Ok(switching(kind.protocol()));
    }
    let (head, incoming) = call.request.into_parts();
    let bytes = body::read(incoming).await?;
    let value = members.answer(&head.method, &call.info.path, bytes).await?;
    Ok(Answer::new(200, value.to_string(), Accepted::default()).into_response(&head.headers, &call.query))
}

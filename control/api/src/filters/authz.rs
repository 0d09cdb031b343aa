//! The authorization filter.

use skiff_auth::User;

use crate::{
    app::App,
    handlers::{join, members, stream, volume_backups},
    request::{RequestInfo, query::Query},
    status::Status,
    storage::authz,
};

/// Catches up on RBAC after a start, because roles may have changed while this member was down. Until then
/// the roles must be as fresh as the request: local ones for a stale read, current ones for everything else.
pub(super) async fn learn_roles(app: &App, info: &RequestInfo, query: &Query) -> Result<(), Status> {
    let is_read = matches!(info.verb, "get" | "list" | "watch") && info.subresource.is_empty();
    let at_least = if !info.is_resource {
        // Non-resource paths must not wait: they include health checks, and the traffic between members that
        // restores the quorum.
        Some(0)
    } else if is_read {
        query.number("resourceVersion")?
    } else {
        None
    };
    app.registry.fresh(at_least).await?;
    app.registry.rebuild_policy()
}

/// Refuses a request that `user` may not make. `member` is the id of the sender, if it is a member.
pub(super) fn authorize(
    app: &App,
    user: &User,
    info: &RequestInfo,
    member: Option<u64>,
) -> Result<(), Status> {
    let refuse = |why: &str| Err(authz::refusal(user, info, why));
    if members::is_ours(info) {
        if member.is_some() {
            return Ok(());
        }
        if members::is_for_members(info) {
            return refuse("only cluster members may use this endpoint");
        }
    }
    let own_node = app.registry.authorized_node(user);
    if let Some(node) = stream::tunnel_node(info) {
        return match own_node {
            Some(name) if name == node => Ok(()),
            _ => refuse("only the node itself may open its tunnel"),
        };
    }
    if stream::peer_stream(info).is_some() {
        return match own_node {
            Some(_) => Ok(()),
            None => refuse("only nodes may relay packets and transfers"),
        };
    }
    // The handler of volume backups does its own authorization, by the volume or the namespace.
    if volume_backups::is_ours(info) {
        return Ok(());
    }
    let node_paths = [
        skiff_protocol::sleep::WAKE_PATH,
        skiff_protocol::endpoints::PATH,
        skiff_protocol::mounted_objects::PATH,
    ];
    if (join::is_renewal(info) || node_paths.contains(&&*info.path)) && own_node.is_some() {
        return Ok(());
    }
    app.registry.require(user, &info.attributes())
}

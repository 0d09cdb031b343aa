//! `/skiff/v1/admin` and `/skiff/v1/server`, and the check that reserves a path for cluster administrators.

use http::Response;
use serde_json::json;

use crate::{
    administration::{ADMIN_PATH, SERVER_PATH, UPGRADE_PATH},
    app::App,
    request::{Call, RequestInfo, below, body},
    response::{self, Body},
    status::Status,
    storage::authz,
};

/// Whether a path is served here.
pub(crate) fn is_ours(info: &RequestInfo) -> bool {
    info.path == SERVER_PATH || below(&info.path, ADMIN_PATH).is_some()
}

/// Answers a request that RBAC has allowed.
pub(crate) async fn answer(app: &App, call: Call) -> Result<Response<Body>, Status> {
    if call.info.path != SERVER_PATH {
        require_cluster_admin(app, &call.user, &call.info).await?;
    }
    if below(&call.info.path, UPGRADE_PATH).is_some() {
        return super::upgrade::answer(app, call).await;
    }
    let administration = app.administration.clone().ok_or_else(Status::no_such_path)?;
    let (head, incoming) = call.request.into_parts();
    let bytes = body::read(incoming).await?;
    let info = call.info;
    let answered = tokio::task::spawn_blocking(move || {
        response::json(&administration.answer(&head.method, &info.path, &bytes)?)
    });
    answered.await.map_err(Status::internal)?
}

/// Refuses a user who lacks any right of the role `cluster-admin`. The right to a path is not enough for the
/// cluster's keys and data, because roles for monitoring often have `get` on all non-resource URLs.
///
/// # Errors
/// 403; or 503 without a quorum, because a member that is cut off may have missed the end of a binding.
pub(crate) async fn require_cluster_admin(
    app: &App,
    user: &skiff_auth::User,
    info: &RequestInfo,
) -> Result<(), Status> {
    let everything = [
        json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}),
        json!({"verbs": ["*"], "nonResourceURLs": ["*"]}),
    ];
    let check = || match app
        .registry
        .authorizer()
        .policy()
        .escalates(user, "", &everything)
    {
        None => Ok(()),
        Some(_) => Err(authz::refusal(user, info, "it needs the role cluster-admin")),
    };
    // The first check keeps other users from causing the work of the second.
    check()?;
    app.registry.store().read_barrier().await?;
    app.registry.rebuild_policy()?;
    check()
}

//! [`UPGRADE_PATH`]: passes an operation of `skiff upgrade` to the server or the agent that it names. That
//! process decides what its machine's owner has allowed.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use serde_json::Value;
use skiff_protocol::names::peer::UPGRADE_SUBJECT;

use crate::{
    administration::UPGRADE_PATH,
    app::App,
    dialer::unreachable,
    members,
    request::{Call, below, body},
    response::{self, Body},
    status::Status,
};

const NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// A node's answer is a status of a few lines, or the reason for a refusal.
const MAX_ANSWER_BYTES: usize = 64 << 10;

/// Answers the request of a cluster administrator.
pub(super) async fn answer(app: &App, call: Call) -> Result<Response<Body>, Status> {
    let rest = below(&call.info.path, UPGRADE_PATH).unwrap_or_default();
    let [kind, name, operation] = Vec::from_iter(rest.split('/'))[..] else {
        return Err(Status::no_such_path());
    };
    if call.request.method() != Method::POST {
        return Err(Status::method_not_allowed());
    }
    let members = app.members.as_ref().ok_or_else(Status::no_such_path)?;
    let bytes = body::read(call.request.into_body()).await?;
    let answered = match (kind, name.parse::<u64>()) {
        ("servers", Ok(id)) if id == members.id() => carry_out(app, operation, bytes).await,
        ("servers", Ok(id)) => {
            let path = format!("{}{operation}", members::UPGRADE_PATH);
            members.post(id, &path, bytes).await
        }
        ("nodes", _) => ask_node(app, &call.user.name, name, operation, bytes).await,
        _ => Err(Status::no_such_path()),
    };
    response::json(&answered?)
}

/// Carries out an operation on this server.
pub(super) async fn carry_out(app: &App, operation: &str, bytes: Bytes) -> Result<Value, Status> {
    let administration = app.administration.clone().ok_or_else(Status::no_such_path)?;
    let operation = operation.to_owned();
    let done = tokio::task::spawn_blocking(move || administration.upgrade(&operation, &bytes)).await;
    done.map_err(Status::internal)?.map_err(Status::conflicting)
}

async fn ask_node(app: &App, user: &str, node: &str, operation: &str, bytes: Bytes) -> Result<Value, Status> {
    let failed = |why: &dyn std::fmt::Display| unreachable(&format!("node \"{node}\""), why);
    let request = Request::post(format!("/{UPGRADE_SUBJECT}/{operation}")).body(Body::full(bytes));
    let request = request.map_err(|error| Status::bad_request(format!("invalid path: {error}")))?;
    let exchange = async {
        let mut sender = app.dialer.transfer(node, user).await?;
        let response = sender
            .send_request(request)
            .await
            .map_err(|error| failed(&error))?;
        let code = response.status();
        let read = skiff_http::read_body(response.into_body(), MAX_ANSWER_BYTES).await;
        let answer = skiff_schema::parse_json(&read.map_err(|error| failed(&error))?);
        match (code, answer.map_err(|error| failed(&error))?) {
            (StatusCode::OK, answer) => Ok(answer),
            (StatusCode::CONFLICT, Value::String(reason)) => Err(Status::conflicting(reason)),
            (StatusCode::NOT_IMPLEMENTED, _) => Err(Status::no_such_path()),
            (_, answer) => Err(failed(&answer)),
        }
    };
    let answered = tokio::time::timeout(NODE_TIMEOUT, exchange).await;
    answered.map_err(|late| failed(&late))?
}

//! `/skiff/v1/exports/NODE/VOLUME[/archive]`: the description or the files of a volume, from its node. Like
//! the snapshot, the path is restricted to cluster administrators.

use http::{Request, Response};
use skiff_protocol::volume::export::SUBJECT;

use super::forward::{RESPONSE_TIMEOUT, pass_back};
use crate::{app::App, dialer::unreachable, response::Body, status::Status};

/// Passes an authorized request of `user` on to its node. `path` starts with the node's name.
pub(crate) async fn answer(app: &App, user: &str, path: &str) -> Result<Response<Body>, Status> {
    let (node, rest) = path.split_once('/').ok_or_else(Status::no_such_path)?;
    let failed = |why: &dyn std::fmt::Display| unreachable(&format!("node \"{node}\""), why);
    let request = Request::get(format!("/{SUBJECT}/{rest}")).body(Body::empty());
    let request = request.map_err(|error| Status::bad_request(format!("invalid path: {error}")))?;
    let exchange = async {
        let mut sender = app.dialer.transfer(node, user).await?;
        sender.send_request(request).await.map_err(|error| failed(&error))
    };
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await;
    Ok(pass_back(response.map_err(|late| failed(&late))??))
}

//! Receives the operations of `skiff upgrade`, which a server passes on for a cluster administrator.

use std::{fmt::Debug, sync::Arc};

use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use serde_json::Value;
use skiff_protocol::names::peer::UPGRADE_SUBJECT;
use skiff_streaming::transfer::{Body, Caller, Handler, Transfers, json_response};

/// The API server's limit on a request body.
const MAX_BODY_BYTES: usize = 3 << 20;

/// The program's part in an upgrade of the agent.
pub trait Upgrades: Debug + Send + Sync + 'static {
    /// Carries out an authorized operation. It may block.
    ///
    /// # Errors
    /// The reason for the refusal.
    fn carry_out(&self, operation: &str, body: &[u8]) -> Result<Value, String>;
}

struct Receiver(Arc<dyn Upgrades>);

/// Serves the operations until the result is dropped.
pub(crate) fn serve(transfers: &Transfers, upgrades: Arc<dyn Upgrades>) -> Arc<dyn Handler> {
    let receiver: Arc<dyn Handler> = Arc::new(Receiver(upgrades));
    transfers.register(UPGRADE_SUBJECT, Arc::downgrade(&receiver));
    receiver
}

impl Handler for Receiver {
    fn answer<'a>(&'a self, from: &'a Caller, request: Request<Incoming>) -> BoxFuture<'a, Response<Body>> {
        Box::pin(async move {
            let fail = |code, reason: String| json_response(code, &reason.into());
            if *from != Caller::Server {
                return fail(StatusCode::FORBIDDEN, "only a server may upgrade a node".into());
            }
            let (head, body) = request.into_parts();
            let operation = head.uri.path().split('/').nth(2).unwrap_or_default().to_owned();
            let body = match skiff_http::read_body(body, MAX_BODY_BYTES).await {
                Ok(body) => body,
                Err(error) => return fail(StatusCode::BAD_REQUEST, error.to_string()),
            };
            let upgrades = Arc::clone(&self.0);
            match tokio::task::spawn_blocking(move || upgrades.carry_out(&operation, &body)).await {
                Ok(Ok(answer)) => json_response(StatusCode::OK, &answer),
                Ok(Err(reason)) => fail(StatusCode::CONFLICT, reason),
                Err(error) => fail(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use hyper_util::rt::TokioIo;

    use super::*;

    #[derive(Debug)]
    struct Echo;

    impl Upgrades for Echo {
        fn carry_out(&self, operation: &str, _: &[u8]) -> Result<Value, String> {
            Ok(operation.into())
        }
    }

    #[tokio::test]
    async fn another_node_cannot_upgrade_this_one() {
        for (from, code) in [(Caller::Server, 200), (Caller::Node("other".into()), 403)] {
            let (near, far) = tokio::io::duplex(4096);
            let service = hyper::service::service_fn(|request| async {
                Ok::<_, std::io::Error>(Receiver(Arc::new(Echo)).answer(&from, request).await)
            });
            let serving =
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(far), service);
            let asking = async {
                let request = Request::post("/upgrade/status").body(skiff_streaming::transfer::empty());
                let mut sender = skiff_http::connection::open(near).await.unwrap();
                sender.send_request(request.unwrap()).await.unwrap().status()
            };
            assert_eq!(tokio::join!(asking, serving).0, code);
        }
    }
}

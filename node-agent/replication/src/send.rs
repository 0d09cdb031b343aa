//! The owner's end of a transfer.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use skiff_mirror::{Control, Pass, Summary};
use skiff_protocol::volume::encode;
use skiff_streaming::transfer::Body;
use skiff_volume::unblock;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    context::Context,
    error::Error,
    offer::{self, Offer},
    stream::{Reader, Writer},
};

const OFFER_TIMEOUT: Duration = Duration::from_secs(60);
const STALL_CHECK_PERIOD: Duration = Duration::from_secs(5);
const MAX_REFUSAL_BYTES: usize = 4096;

/// Makes an offer. Returns the response's body, or `None` if the copy is complete already.
pub(crate) async fn offer(
    context: &Context,
    node: &str,
    offer: &Offer,
    body: Body,
) -> Result<Option<Incoming>, Error> {
    let unreachable = |error| Error::Unreachable(node.into(), error);
    let request = Request::post(offer::PATH)
        .header(offer::HEADER, encode(offer).into_bytes())
        .body(body);
    let exchange = async {
        let sent = context
            .node
            .transfers
            .send(node, request.map_err(|_| Error::InvalidOffer)?);
        let (head, body) = sent.await.map_err(unreachable)?.into_parts();
        match head.status {
            StatusCode::OK => Ok(Some(body)),
            StatusCode::NO_CONTENT => Ok(None),
            status => {
                // The status alone decides. If the message cannot be read, the status stands in for it.
                let body = Limited::new(body, MAX_REFUSAL_BYTES)
                    .collect()
                    .await
                    .unwrap_or_default();
                Err(Error::Refused {
                    node: node.into(),
                    message: serde_json::from_slice(&body.to_bytes()).unwrap_or_else(|_| status.to_string()),
                    is_permanent: status == StatusCode::UNPROCESSABLE_ENTITY,
                })
            }
        }
    };
    timeout(OFFER_TIMEOUT, exchange)
        .await
        .map_err(|_| unreachable(io::ErrorKind::TimedOut.into()))?
}

/// Sends one pass over `tree`. `locks` are kept until its threads have ended.
pub(crate) async fn send(
    context: &Context,
    node: &str,
    wanted: &Offer,
    tree: PathBuf,
    locks: impl Send + 'static,
    control: &Arc<Control>,
    stall_timeout: Duration,
) -> Result<Summary, Error> {
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.clone().drop_guard();
    let (output, body) = Writer::new(&context.outgoing, &stop);
    let Some(body) = offer(context, node, wanted, body).await? else {
        return Ok(Summary::default());
    };
    let input = Reader::new(body, &context.incoming, &stop);
    let pass = wanted.time.map_or(Pass::Live, |_| Pass::Still);
    let shared = Arc::clone(control);
    let sending = unblock(move || {
        let _locks = locks;
        skiff_mirror::send(&tree, pass, input, output, &shared)
    });
    let stalled = async {
        let mut seen = control.bytes();
        let mut since = Instant::now();
        while since.elapsed() < stall_timeout {
            sleep(STALL_CHECK_PERIOD).await;
            if seen != control.bytes() {
                seen = control.bytes();
                since = Instant::now();
            }
        }
    };
    tokio::select! {
        sent = sending => Ok(sent?),
        () = stalled => Err(Error::Stalled(node.into(), stall_timeout)),
    }
}

//! Copies bytes between a client and a backend: after an HTTP upgrade, or for a listener that does not speak
//! HTTP.

use std::{io, sync::Arc, time::Instant};

use http::{HeaderMap, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use skiff_netns_proxy::{Lease, relay::abort};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, copy_bidirectional};
use tokio_util::either::Either;
use tracing::debug;

use super::{Exchange, guards};
use crate::{
    Filter, access_log::Entry, backend::Caller, downstream::OpenRequest, refusal::Refusal, routing::Target,
};

/// Serves an upgraded connection until both sides have closed.
pub(super) async fn tunnel(mut exchange: Box<Exchange>, client: OnUpgrade, backend: OnUpgrade) {
    let outcome = match tokio::try_join!(client, backend) {
        Ok((client, backend)) => {
            copy(
                &mut exchange,
                &mut TokioIo::new(client),
                &mut TokioIo::new(backend),
            )
            .await
        }
        Err(error) => Err(io::Error::other(error)),
    };
    if let Err(error) = outcome {
        debug!(%error, "upgraded connection failed");
    }
}

/// Connects `stream` to a backend of `target`, which first gets the bytes already `received`. The stream
/// counts as one request.
pub(crate) async fn forward(
    open: OpenRequest,
    target: Arc<Target>,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    received: Vec<u8>,
) -> io::Result<()> {
    let client = open.client();
    let address = client.peer.ip;
    client.activity.lock().must_reset = true;
    let access_log = client.proxy().access_log.as_ref();
    let log = access_log.map(|log| Entry::new(log, address));
    let mut exchange = Exchange::new(open, target, &HeaderMap::new(), Instant::now(), log);
    let opening = async {
        // A stream cannot authenticate, so a route that requires authentication refuses it.
        if guards::admit(&mut exchange, address)? {
            return Err(Refusal::Forbidden);
        }
        if exchange
            .target
            .filters(exchange.choice)
            .any(|filter| matches!(filter, Filter::Respond(_)))
        {
            return Err(Refusal::INVALID_RULE);
        }
        exchange.request.reserve_backend()?;
        let call = exchange.call()?;
        let mut caller = Caller::enter(call.group, address, None);
        let opened = tokio::select! {
            opened = call.open(&mut caller) => opened,
            () = exchange.request.client().closed() => Err(Refusal::Overloaded),
        };
        exchange.caller = caller;
        opened
    };
    let opened = opening.await;
    exchange.is_turned_away = matches!(opened, Err(Refusal::Asleep));
    if let Err(Refusal::BadGateway(fault)) = &opened {
        exchange.report(*fault);
    }
    exchange.responded(match &opened {
        Ok(_) => StatusCode::OK,
        Err(refusal) => refusal.status(),
    });
    let (mut backend, lease) = opened.map_err(io::Error::other)?;
    if let Some(entry) = &mut exchange.log {
        entry.endpoint = lease.as_ref().map(Lease::address);
    }
    backend.write_all(&received).await?;
    backend.flush().await?;
    drop(received);
    let outcome = copy(&mut exchange, &mut stream, &mut backend).await;
    // Many programs end TLS without close_notify. A reset could destroy their last bytes.
    let is_broken = outcome
        .as_ref()
        .is_err_and(|error| error.kind() != io::ErrorKind::UnexpectedEof);
    exchange.request.client().activity.lock().must_reset = is_broken;
    if is_broken && let Either::Left(Either::Left(socket)) = &backend {
        abort(socket);
    }
    outcome
}

async fn copy(
    exchange: &mut Exchange,
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    backend: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<()> {
    let (_, sent) = tokio::select! {
        copied = copy_bidirectional(client, backend) => copied?,
        () = exchange.request.client().closed() => return Err(io::ErrorKind::ConnectionAborted.into()),
    };
    exchange.sent(sent);
    Ok(())
}

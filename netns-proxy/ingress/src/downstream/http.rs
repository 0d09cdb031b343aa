//! HTTP on a client connection, up to its close by the client, a timeout or a drain.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use http::{Method, Request, Version};
use http_body::Body as _;
use hyper::{
    body::Incoming,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;

use super::{Client, OpenRequest, UnreadBody, request_line::Escaping};
use crate::{config::MAX_HEADER_BYTES, request};

/// The time that an idle HTTP/2 client has to acknowledge GOAWAY.
const GOAWAY_GRACE: Duration = Duration::from_secs(1);

pub(super) const STREAM_WINDOW: u32 = 512 * 1024;
pub(super) const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;
/// The response data of one stream that may wait for the socket.
const SEND_BUFFER_BYTES: usize = 64 * 1024;

/// Concurrent requests on one HTTP/2 connection. A client may cancel them all at once, as gRPC does when a
/// shared deadline expires.
pub(super) const MAX_STREAMS: u32 = 200;

/// The HTTP settings for client connections. hyper-util's builder for both versions lacks `max_header_size`.
pub(crate) struct Builders {
    http1: http1::Builder,
    http2: http2::Builder<TokioExecutor>,
}

pub(super) fn builders() -> Builders {
    let mut http1 = http1::Builder::new();
    // Vectored writes send a body from the buffer that it was read into. The buffer's size alone is no exact
    // limit for a head, because one read may exceed it.
    http1
        .writev(true)
        .preserve_header_case(true)
        .title_case_headers(true)
        .header_read_timeout(None)
        .max_header_size(MAX_HEADER_BYTES)
        .max_buf_size(MAX_HEADER_BYTES);
    let mut http2 = http2::Builder::new(TokioExecutor::new());
    http2
        .max_concurrent_streams(MAX_STREAMS)
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_header_list_size(MAX_HEADER_BYTES as u32);
    Builders { http1, http2 }
}

/// Serves HTTP/1, or HTTP/2 if the connection starts with its preface.
pub(super) async fn serve<T>(client: &Arc<Client>, stream: T) -> io::Result<()>
where
    T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let service = service_fn(|mut request: Request<Incoming>| {
        let has_stream = request.version() == Version::HTTP_2 && !request.body().is_end_stream();
        let unread = has_stream.then(|| UnreadBody::new(client));
        let open = OpenRequest::new(client, &request);
        if open.check_memory().is_err() {
            // Free the refused request's head now: hyper reads the requests of all ready connections before
            // any is answered.
            let (head, body) = request.into_parts();
            request = Request::new(body);
            *request.version_mut() = head.version;
            if head.method == Method::HEAD {
                *request.method_mut() = Method::HEAD;
            }
        }
        request::handle(open, request, unread)
    });
    let builders = &client.worker.http;
    let (stream, service) = {
        let stream = TokioIo::new(Escaping::new(stream, Arc::clone(client)));
        let mut connection = builders.http1.serve_connection(stream, service).with_upgrades();
        let shut_down = http1::UpgradeableConnection::graceful_shutdown;
        let error = match run(client, Pin::new(&mut connection), shut_down).await? {
            Err(error) if error.is_parse_version_h2() => error,
            outcome => return outcome.map_err(io::Error::other),
        };
        let parts = connection
            .into_parts()
            .expect("an upgraded connection parses no more heads");
        let mut stream = parts.io.into_inner();
        if stream.has_written() {
            return Err(io::Error::other(error));
        }
        stream.unread(&parts.read_buf);
        (TokioIo::new(stream), parts.service)
    };
    let connection = pin!(builders.http2.serve_connection(stream, service));
    let outcome = run(client, connection, http2::Connection::graceful_shutdown).await?;
    outcome.map_err(io::Error::other)
}

/// Runs a connection to its end, and returns hyper's outcome. `shut_down` starts a graceful end.
async fn run<C: Future<Output = hyper::Result<()>>>(
    client: &Arc<Client>,
    mut connection: Pin<&mut C>,
    shut_down: impl FnOnce(Pin<&mut C>),
) -> io::Result<hyper::Result<()>> {
    // `ending` runs as a separate task, so that its timer and signals are not polled for every request.
    let ending = AbortOnDropHandle::new(tokio::spawn(Arc::clone(client).ending()));
    tokio::select! {
        biased;
        outcome = drive(client, connection.as_mut()) => return Ok(outcome),
        is_graceful = ending => if !is_graceful? {
            return Ok(Ok(()));
        },
    }
    shut_down(connection.as_mut());
    let expired = async {
        sleep(GOAWAY_GRACE).await;
        client.timed_out().await;
    };
    tokio::select! {
        biased;
        outcome = drive(client, connection) => Ok(outcome),
        () = expired => Ok(Ok(())),
        () = client.closed() => Ok(Ok(())),
    }
}

/// Polls a connection, and releases the memory of response heads: hyper writes all that are ready, unless the
/// socket is blocked.
async fn drive<F: Future>(client: &Client, mut connection: Pin<&mut F>) -> F::Output {
    poll_fn(|cx| {
        let polled = connection.as_mut().poll(cx);
        let mut activity = client.activity.lock();
        if activity.blocked_since.is_none() {
            activity.account.flush_heads(client.memory());
        }
        polled
    })
    .await
}

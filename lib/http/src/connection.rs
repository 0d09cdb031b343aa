//! HTTP/1 over a stream inside the cluster. A task drives each connection, and supports upgrades. The caller
//! bounds every wait.

use std::future::pending;

use http::{Request, Response};
use hyper::body::{Body, Incoming};
pub use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinHandle,
};
use tokio_util::task::AbortOnDropHandle;

/// A stream that can carry a connection.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for T {}

/// The body of a request.
pub trait RequestBody:
    Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static
{
}

impl<T> RequestBody for T where
    T: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static
{
}

/// Opens a connection, which closes when its sender and its last response have been dropped.
pub async fn open<B: RequestBody>(stream: impl Stream) -> hyper::Result<SendRequest<B>> {
    open_until(stream, pending()).await
}

/// Opens a connection as [`open`] does, which also closes when `stop` completes. `stop` is dropped when the
/// connection closes or is upgraded, so it can hold a permit.
pub async fn open_until<B: RequestBody>(
    stream: impl Stream,
    stop: impl Future<Output = ()> + Send + 'static,
) -> hyper::Result<SendRequest<B>> {
    let (sender, _task) = start(stream, stop).await?;
    Ok(sender)
}

/// Sends the only request of a connection. Dropping this future or the returned guard closes the connection,
/// so the caller keeps the guard until it has read the body.
pub async fn send_once<B: RequestBody>(
    stream: impl Stream,
    request: Request<B>,
) -> hyper::Result<(Response<Incoming>, AbortOnDropHandle<()>)> {
    let (mut sender, task) = start(stream, pending()).await?;
    let guard = AbortOnDropHandle::new(task);
    Ok((sender.send_request(request).await?, guard))
}

#[expect(
    clippy::disallowed_methods,
    reason = "the other end of the connection sees the task die"
)]
async fn start<B: RequestBody>(
    stream: impl Stream,
    stop: impl Future<Output = ()> + Send + 'static,
) -> hyper::Result<(SendRequest<B>, JoinHandle<()>)> {
    #[expect(clippy::disallowed_methods, reason = "this is the wrapper")]
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let task = tokio::spawn(async move {
        tokio::select! {
            biased;
            () = stop => {}
            ended = connection.with_upgrades() => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "an HTTP connection failed");
                }
            }
        }
    });
    Ok((sender, task))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tokio_util::sync::CancellationToken;

    use super::*;

    /// Answers with a body that never ends, and returns when the client has closed the connection.
    async fn serve(mut stream: DuplexStream) {
        stream.read_u8().await.unwrap();
        stream.write_all(b"HTTP/1.1 200 \r\n\r\n{").await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.unwrap();
    }

    #[tokio::test]
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn a_single_request_closes_its_connection_with_its_guard() {
        let (near, far) = duplex(1024);
        let server = tokio::spawn(serve(far));
        let (_response, guard) = send_once(near, Request::new(String::new())).await.unwrap();
        drop(guard);
        server.await.unwrap();
    }

    #[tokio::test]
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn a_connection_closes_when_it_is_stopped_or_no_longer_used() {
        for is_stopped in [true, false] {
            let (near, far) = duplex(1024);
            let server = tokio::spawn(serve(far));
            let stop = CancellationToken::new();
            let mut sender = open_until(near, stop.clone().cancelled_owned()).await.unwrap();
            let response = sender.send_request(Request::new(String::new())).await.unwrap();
            if is_stopped {
                stop.cancel();
            } else {
                drop(sender);
                drop(response);
            }
            server.await.unwrap();
        }
    }
}

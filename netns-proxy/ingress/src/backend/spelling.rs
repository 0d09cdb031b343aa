//! Writes the names of the headers that the proxy sets in the proxy's own letter case.
//!
//! hyper gives each name the case in which the client sent it, even after the proxy has replaced the value,
//! and its table of spellings cannot be edited. A client could so hide `X-Forwarded-For` from a
//! case-sensitive backend. The names are therefore corrected in the bytes that hyper writes.
//!
//! Other names keep their case between two HTTP/1 connections. Names that arrive over HTTP/2, and trailers,
//! are written in title case, as in `X-Real-Ip`.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use http::Request;
use hyper::client::conn::http1;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{RequestBody, pool::Outcome};
use crate::headers::{OwnNames, starts_with_title_case_name, title_case};

/// The state that the sender of a connection shares with its stream. One thread uses both, so its lock is
/// never contended.
#[derive(Default)]
struct Shared {
    /// The bytes that hyper has offered and the stream has not taken.
    unwritten: usize,
    /// The next head: its offset in hyper's buffer, behind the rest of the previous body, and the names that
    /// its rule has set.
    head: Option<(usize, OwnNames)>,
}

/// Sends requests on an HTTP/1 connection whose stream is a [`Respelling`].
pub(crate) struct Http1Sender {
    sender: http1::SendRequest<RequestBody>,
    shared: Arc<Mutex<Shared>>,
}

impl Http1Sender {
    /// Starts HTTP/1 on `stream`, which a task on this thread then drives.
    #[expect(
        clippy::disallowed_methods,
        reason = "a proxy needs its own options and its own thread"
    )]
    pub(super) async fn handshake<T>(builder: &mut http1::Builder, stream: T) -> hyper::Result<Self>
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let stream = Respelling::new(stream);
        let shared = Arc::clone(&stream.shared);
        // Without vectored writes, hyper offers all that it has yet to write as one slice, so a head is never
        // split.
        let (sender, connection) = builder
            .writev(false)
            .preserve_header_case(true)
            .title_case_headers(true)
            .handshake(hyper_util::rt::TokioIo::new(stream))
            .await?;
        tokio::spawn(connection.with_upgrades());
        Ok(Self { sender, shared })
    }

    pub(super) fn is_ready(&self) -> bool {
        self.sender.is_ready()
    }

    #[expect(
        clippy::result_large_err,
        reason = "the error returns the request, for a retry"
    )]
    pub(super) fn send(&mut self, request: Request<RequestBody>) -> impl Future<Output = Outcome> + use<> {
        // hyper's table of spellings is an extension. Without one, every name is written in title case.
        if !request.extensions().is_empty() {
            let names = request.extensions().get().cloned().unwrap_or_default();
            self.shared.lock().expect_head(names);
        }
        self.sender.try_send_request(request)
    }
}

impl Shared {
    fn expect_head(&mut self, names: OwnNames) {
        self.head = Some((self.unwritten, names));
    }
}

/// The plaintext stream to a backend.
struct Respelling<T> {
    stream: T,
    shared: Arc<Mutex<Shared>>,
    /// The bytes to write in place of the first ones that hyper offers. It is empty unless a name had to be
    /// corrected.
    corrected: Vec<u8>,
}

impl<T> Respelling<T> {
    fn new(stream: T) -> Self {
        Self {
            stream,
            shared: Arc::default(),
            corrected: Vec::new(),
        }
    }
}

/// Copies `offered` to `corrected` if the head at `start` has one of the proxy's names in another case, and
/// corrects the copy.
fn correct(offered: &[u8], start: usize, names: &OwnNames, corrected: &mut Vec<u8>) {
    for end in memchr::memchr_iter(b'\n', &offered[start..]) {
        let line = start + end + 1;
        let rest = &offered[line..];
        let length = rest.iter().position(|byte| matches!(byte, b':' | b'\r'));
        let Some(name @ [_, ..]) = length.map(|length| &rest[..length]) else {
            return;
        };
        if !starts_with_title_case_name(rest) && names.contains(name) {
            corrected.extend_from_slice(&offered[corrected.len()..]);
            for (byte, wanted) in corrected[line..].iter_mut().zip(title_case(name)) {
                *byte = wanted;
            }
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Respelling<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, offered: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let shared = &mut *this.shared.lock();
        if let Some((start, names)) = shared.head.take_if(|(start, _)| *start < offered.len()) {
            correct(offered, start, &names, &mut this.corrected);
        }
        let bytes = match &this.corrected[..] {
            [] => offered,
            corrected => corrected,
        };
        let polled = Pin::new(&mut this.stream).poll_write(cx, bytes);
        let written = match polled {
            Poll::Ready(Ok(written)) => written,
            _ => 0,
        };
        shared.unwritten = offered.len() - written;
        if let Some((start, _)) = &mut shared.head {
            *start -= written;
        }
        if written < this.corrected.len() {
            this.corrected.drain(..written);
        } else {
            this.corrected = Vec::new();
        }
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Respelling<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn only_names_in_heads_change_wherever_writes_end() {
        const BODY: &str = "\r\nhOST: in a body\r\n\r\nGET / HTTP/1.1\r\nhOST: a\r\n";
        let request =
            |host, real| format!("PUT /a:b HTTP/1.1\r\n{host}: a\r\nsOAP: hOST:\r\n{real}: b\r\n\r\n{BODY}");
        for seed in 0..200 {
            let random = &mut StdRng::seed_from_u64(seed);
            let (near, mut far) = duplex(random.random_range(1..300));
            let mut stream = Respelling::new(near);
            let mut buffer = Vec::new();
            let mut received = Vec::new();
            let mut waiting = 3;
            let mut is_announced = false;
            while waiting > 0 || !buffer.is_empty() {
                // The next request may be announced and encoded while the previous one is still being
                // written.
                if waiting > 0 && !is_announced && random.random_bool(0.3) {
                    stream.shared.lock().expect_head(OwnNames::default());
                    is_announced = true;
                }
                if is_announced && random.random_bool(0.5) {
                    buffer.extend(request("hOST", "x-real-IP").bytes());
                    waiting -= 1;
                    is_announced = false;
                }
                if !buffer.is_empty() {
                    let written = stream.write(&buffer).await.unwrap();
                    let mut part = Vec::from_iter(buffer.drain(..written));
                    far.read_exact(&mut part).await.unwrap();
                    received.extend(part);
                }
            }
            let expected = request("Host", "X-Real-Ip").repeat(3);
            assert_eq!(String::from_utf8(received).unwrap(), expected, "seed {seed}");
        }
    }
}

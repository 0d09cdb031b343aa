//! SPDY/3.1 as far as Kubernetes' streaming uses it: streams opened by the client, replies, data, both ends
//! closed one by one. Source: the SPDY Protocol, Draft 3.1 (its flow control is not used by these clients; a
//! stream that is not read holds the connection up, as with them).

mod frame;
mod headers;

use std::{collections::HashMap, convert::identity, io, sync::Arc};

use bytes::Bytes;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    sync::{Mutex, mpsc},
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::AbortOnDropHandle,
};
use tracing::Instrument as _;

pub use frame::MAX_FRAME;
use frame::{Frame, MAX_DATA};
use headers::{Compressor, Decompressor};

use crate::input::enqueue;

/// Frames of one stream that wait to be read.
const QUEUE: usize = 32;

/// A connection, server side. Dropping it ends it.
pub struct Connection {
    accepted: mpsc::Receiver<Stream>,
    _reader: AbortOnDropHandle<()>,
}

impl Connection {
    /// Begins to serve; a task reads until the end.
    pub fn start(io: impl crate::Duplex) -> Self {
        let (reader, writer) = tokio::io::split(io);
        let shared: Shared = Arc::new(Mutex::new(Outbound {
            io: Box::new(writer),
            compressor: Compressor::new(),
        }));
        let (sender, accepted) = mpsc::channel(QUEUE);
        let read = async move {
            if let Err(error) = read_frames(reader, shared, sender).await {
                tracing::debug!(%error, "a SPDY connection failed");
            }
        };
        Self {
            accepted,
            _reader: AbortOnDropHandle::new(tokio::spawn(read.in_current_span())),
        }
    }

    /// Returns the next stream that the client opens; `None` at the end of the connection. Cancel safe.
    pub async fn accept(&mut self) -> Option<Stream> {
        self.accepted.recv().await
    }

    /// Resolves at the end of the connection.
    pub async fn ended(&mut self) {
        // Unexpected streams are dropped so that they do not block the connection.
        while self.accept().await.is_some() {}
    }
}

struct Outbound {
    io: Box<dyn AsyncWrite + Send + Unpin>,
    compressor: Compressor,
}

type Shared = Arc<Mutex<Outbound>>;

/// A stream opened by the client.
pub struct Stream {
    headers: HashMap<String, String>,
    data: mpsc::Receiver<Bytes>,
    writer: Writer,
    broken: DropGuard,
}

impl Stream {
    /// Returns a header by its lower-case name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// Returns the next bytes; `None` once the client has closed its side. Cancel safe.
    pub async fn receive(&mut self) -> Option<Bytes> {
        self.data.recv().await
    }

    /// Returns a handle that sends to the client on this stream.
    pub fn writer(&self) -> Writer {
        self.writer.clone()
    }

    /// Returns a token that is cancelled when the client resets the stream or the connection ends, but not on
    /// a half-close.
    pub fn broken(&self) -> CancellationToken {
        self.broken.token().clone()
    }
}

/// The half of a stream that sends to the client.
#[derive(Clone)]
pub struct Writer {
    id: u32,
    shared: Shared,
}

impl Writer {
    /// Accepts the stream: the client waits for it.
    pub async fn reply(&self) -> io::Result<()> {
        let mut out = self.shared.lock().await;
        let block = out.compressor.compress(&[])?;
        let bytes = frame::syn_reply(self.id, &block);
        out.write(&bytes).await
    }

    /// Sends bytes.
    pub async fn send(&self, bytes: &[u8]) -> io::Result<()> {
        self.send_frames(bytes, 0).await
    }

    /// Sends bytes, and closes the server's half of the stream.
    pub async fn send_last(&self, bytes: &[u8]) -> io::Result<()> {
        self.send_frames(bytes, frame::FIN).await
    }

    async fn send_frames(&self, bytes: &[u8], last_flags: u8) -> io::Result<()> {
        let mut out = self.shared.lock().await;
        let mut chunks = bytes.chunks(MAX_DATA).peekable();
        if chunks.peek().is_none() {
            return out.write(&frame::data(self.id, &[], last_flags)).await;
        }
        while let Some(chunk) = chunks.next() {
            let flags = if chunks.peek().is_none() { last_flags } else { 0 };
            out.write(&frame::data(self.id, chunk, flags)).await?;
        }
        Ok(())
    }

    /// Sends GOAWAY and closes the server's half of the connection.
    pub async fn close_connection(&self) -> io::Result<()> {
        let mut out = self.shared.lock().await;
        out.write(&frame::goaway(self.id)).await?;
        out.io.shutdown().await
    }
}

impl Outbound {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.io.write_all(bytes).await?;
        self.io.flush().await
    }
}

async fn read_frames(
    mut io: impl AsyncRead + Unpin,
    shared: Shared,
    accepted: mpsc::Sender<Stream>,
) -> io::Result<()> {
    let connection = CancellationToken::new().drop_guard();
    let mut decompressor = Decompressor::new();
    let mut open: HashMap<u32, mpsc::Sender<Bytes>> = HashMap::new();
    // Also of streams whose client has closed its side.
    let mut unbroken: HashMap<u32, CancellationToken> = HashMap::new();
    while let Some(frame) = frame::read(&mut io).await? {
        match frame {
            Frame::SynStream { id, fin, block } => {
                let headers = decompressor.decompress(&block)?;
                let (sender, data) = mpsc::channel(QUEUE);
                if !fin {
                    open.insert(id, sender);
                }
                let broken = connection.token().child_token();
                unbroken.retain(|_, broken| !broken.is_cancelled());
                unbroken.insert(id, broken.clone());
                let stream = Stream {
                    headers,
                    data,
                    writer: Writer {
                        id,
                        shared: shared.clone(),
                    },
                    broken: broken.drop_guard(),
                };
                if accepted.send(stream).await.is_err() {
                    return Ok(());
                }
            }
            Frame::Headers { block } => {
                // The block's content is unused, but the compression state depends on it.
                decompressor.decompress(&block)?;
            }
            Frame::Data { id, fin, bytes } => {
                let gone = match open.get(&id) {
                    Some(stream) => enqueue(stream, &bytes, identity).await.is_err(),
                    None => false,
                };
                if fin || gone {
                    open.remove(&id);
                }
            }
            Frame::Reset { id } => {
                open.remove(&id);
                if let Some(broken) = unbroken.remove(&id) {
                    broken.cancel();
                }
            }
            Frame::Ping { payload } => shared.lock().await.write(&frame::ping(&payload)).await?,
            Frame::GoAway => return Ok(()),
            Frame::Other => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;

//! gRPC calls to a Unix socket.

use std::{
    io,
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    time::Duration,
};

use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use prost::{
    Message,
    bytes::{Buf as _, BufMut as _, Bytes},
};
use rustix::fs::{Mode, OFlags};
use skiff_tasks::offload;
use tokio::net::UnixStream;
use tonic::{
    Code, Request, Status, Streaming,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    transport::Endpoint,
};

/// A failed call.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The request was not sent.
    #[error("connect to {socket:?}")]
    Connect {
        /// The plugin's socket.
        socket: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The plugin returned an error. A timeout is `DeadlineExceeded`, and a broken connection `Unavailable`.
    #[error("rpc error: code = {code:?} desc = {message}")]
    Status {
        /// The gRPC status code.
        code: Code,
        /// The plugin's explanation.
        message: String,
    },
    /// The plugin reported success with a malformed message.
    #[error("decode the plugin's response")]
    Decode(#[from] prost::DecodeError),
}

impl CallError {
    /// Returns the gRPC status code; `Unavailable` if the plugin gave no usable response.
    pub fn code(&self) -> Code {
        match self {
            Self::Status { code, .. } => *code,
            Self::Connect { .. } | Self::Decode(_) => Code::Unavailable,
        }
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        // tonic reports a broken connection as `Unknown` or `Internal`, which callers would take for a
        // refusal by the plugin.
        let (code, message) = match std::error::Error::source(&status) {
            Some(cause) => (Code::Unavailable, skiff_support::chain(cause)),
            None => (status.code(), status.message().to_owned()),
        };
        Self::Status { code, message }
    }
}

/// Calls one plugin. Each call has its own connection, so the plugin may restart in between. Responses are
/// limited to 4 MiB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    socket: PathBuf,
}

impl Client {
    /// Creates a client for a socket path of any length. No I/O.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self {
            socket: socket.into(),
        }
    }

    /// Returns the path of the socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Calls the unary `method`, such as `/csi.v1.Node/NodeGetInfo`. The empty message is `()`.
    pub async fn call<R: Message + Default>(
        &self,
        method: &'static str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<R, CallError> {
        Ok(R::decode(
            self.unary(method, request.encode_to_vec(), timeout).await?,
        )?)
    }

    /// Calls a `method` that streams its responses, without a timeout.
    pub async fn stream(&self, method: &'static str, request: &impl Message) -> Result<Stream, CallError> {
        self.send(method, Request::new(request.encode_to_vec())).await
    }

    async fn unary(
        &self,
        method: &'static str,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let deadline = tokio::time::Instant::now() + timeout;
        let mut request = Request::new(request);
        request.set_timeout(timeout);
        let call = async {
            let Stream(mut responses) = self.send(method, request).await?;
            let response = responses.message().await?;
            responses.trailers().await?;
            Ok(response.ok_or_else(|| Status::unavailable("the plugin sent no response"))?)
        };
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(deadline) => {
                Err(Status::deadline_exceeded(format!("no response within {timeout:?}")).into())
            }
            result = call => result,
        }
    }

    async fn send(&self, method: &'static str, request: Request<Vec<u8>>) -> Result<Stream, CallError> {
        let failed = |source| CallError::Connect {
            socket: self.socket.clone(),
            source,
        };
        let mut stream = Some(TokioIo::new(connect(&self.socket).await.map_err(failed)?));
        let connector = tower::service_fn(move |_: http::Uri| {
            std::future::ready(stream.take().ok_or("the plugin closed the connection"))
        });
        let endpoint = Endpoint::from_static("http://localhost");
        let channel = endpoint.connect_with_connector(connector).await;
        let mut grpc = Grpc::new(channel.map_err(io::Error::other).map_err(failed)?);
        grpc.ready().await.map_err(io::Error::other).map_err(failed)?;
        let response = grpc.server_streaming(request, PathAndQuery::from_static(method), RawCodec);
        Ok(Stream(response.await?.into_inner()))
    }
}

/// The responses of a streaming call. Dropping it cancels the call.
#[derive(Debug)]
pub struct Stream(Streaming<Bytes>);

impl Stream {
    /// Returns the next response, or `None` when the plugin has ended the call.
    pub async fn next<R: Message + Default>(&mut self) -> Result<Option<R>, CallError> {
        Ok(self.0.message().await?.map(R::decode).transpose()?)
    }
}

/// Connects through a descriptor, because a socket address holds only 108 bytes.
async fn connect(socket: &Path) -> io::Result<UnixStream> {
    let path = socket.to_owned();
    let open = move || {
        rustix::fs::open(
            path,
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        )
    };
    let file = offload::on_path(socket, open).await?;
    UnixStream::connect(format!("/proc/self/fd/{}", file.as_raw_fd())).await
}

/// Passes encoded messages through, so that tonic's generic code is compiled once for all methods.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

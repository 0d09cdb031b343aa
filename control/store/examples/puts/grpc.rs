//! Client and server of `etcdserverpb.KV/Put` over HTTP/2. Its request has two fields, so it needs no
//! protobuf library.

use std::convert::Infallible;

use anyhow::{Context as _, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::{
    HeaderMap, Request, Response,
    body::{Body, Incoming},
    client::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use skiff_store::{Op, Store, Txn, Value};
use tokio::net::{TcpListener, TcpStream};

/// Size of the flag and the length before a gRPC message.
const PREFIX: usize = 5;

/// A connection; clones share it.
#[derive(Clone)]
pub struct Client {
    sender: http2::SendRequest<Full<Bytes>>,
    url: String,
}

impl Client {
    #[expect(
        clippy::disallowed_methods,
        reason = "the benchmark is not part of the server"
    )]
    pub async fn connect(address: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let url = format!("http://{address}/etcdserverpb.KV/Put");
        Ok(Self { sender, url })
    }

    pub async fn put(&self, key: &[u8], value: &[u8]) -> anyhow::Result<()> {
        let mut message = BytesMut::with_capacity(key.len() + value.len() + 16);
        for (tag, bytes) in [(0x0a, key), (0x12, value)] {
            message.put_u8(tag);
            let mut length = bytes.len();
            while length >= 0x80 {
                message.put_u8(length as u8 | 0x80);
                length >>= 7;
            }
            message.put_u8(length as u8);
            message.put_slice(bytes);
        }
        let mut body = BytesMut::with_capacity(message.len() + PREFIX);
        body.put_u8(0);
        body.put_u32(message.len() as u32);
        body.put_slice(&message);
        let request = Request::post(&self.url)
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::new(body.freeze()))?;
        let response = self.sender.clone().send_request(request).await?;
        ensure!(response.status().is_success(), "{}", response.status());
        let collected = response.into_body().collect().await?;
        let status = collected
            .trailers()
            .and_then(|trailers| trailers.get("grpc-status"));
        ensure!(status.is_some_and(|status| status == "0"), "{status:?}");
        Ok(())
    }
}

/// Commits the puts of all clients that connect.
#[expect(
    clippy::disallowed_methods,
    reason = "the benchmark is not part of the server"
)]
pub async fn serve(listener: TcpListener, store: Store) -> anyhow::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let store = store.clone();
        let service = service_fn(move |request| put(store.clone(), request));
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
    }
}

async fn put(
    store: Store,
    request: Request<Incoming>,
) -> anyhow::Result<Response<impl Body<Data = Bytes, Error = Infallible>>> {
    let mut message = request.into_body().collect().await?.to_bytes();
    ensure!(message.len() >= PREFIX, "truncated message");
    message.advance(PREFIX);
    let key = String::from_utf8(field(&mut message)?.into())?;
    let value = Value {
        // A copy, so that the store does not keep the connection's read buffer alive.
        bytes: Bytes::copy_from_slice(&field(&mut message)?),
        revision_at: Some(8),
    };
    let ops = vec![Op::Put(key.into(), value)];
    store.commit(Txn { compare: vec![], ops }).await?;
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", 0.into());
    let body =
        Full::new(Bytes::from_static(&[0; PREFIX])).with_trailers(std::future::ready(Some(Ok(trailers))));
    Ok(Response::builder()
        .header("content-type", "application/grpc")
        .body(body)?)
}

/// Takes the next length-delimited field from `message`.
fn field(message: &mut Bytes) -> anyhow::Result<Bytes> {
    let _tag = message.try_get_u8()?;
    let mut length = 0;
    for shift in (0..28).step_by(7) {
        let byte = message.try_get_u8()?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    (length <= message.len())
        .then(|| message.split_to(length))
        .context("truncated field")
}

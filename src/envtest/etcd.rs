//! skiff as `etcd`. It only answers the health check, because the stand-in for kube-apiserver has its own
//! store.

use std::{convert::Infallible, ffi::OsString, time::Duration};

use anyhow::{Context as _, Result};
use clap::Parser;
use futures::{TryStreamExt as _, stream};
use http::{Request, Response, StatusCode};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

use super::flags;
use crate::executor;

const MAX_CONNECTIONS: usize = 64;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// skiff as envtest's etcd: it answers /health, stores nothing, and ignores all other flags
#[derive(Parser)]
#[command(name = "etcd", args_override_self = true)]
struct Args {
    /// One http URL to listen on
    #[arg(long, value_name = "URL", default_value = "http://localhost:2379")]
    listen_client_urls: String,
}

/// Serves until `stop` resolves.
pub fn run(args: Vec<OsString>, stop: impl Future<Output = ()>) -> Result<()> {
    // Every flag is harmless, because there is no data to protect.
    let (args, others) = flags::parse::<Args>(args);
    for (flag, _) in others {
        flags::ignore(&format!("--{flag}"));
    }
    let url = args.listen_client_urls;
    let address = url.strip_prefix("http://").filter(|rest| !rest.contains(','));
    let address = address.context("--listen-client-urls must be one http URL")?;
    executor::local_runtime()?.block_on(async {
        let listener = TcpListener::bind(address.trim_end_matches('/')).await;
        let listener = listener.with_context(|| format!("listen on {url}"))?;
        let connections = stream::poll_fn(|cx| listener.poll_accept(cx).map(Some));
        let serving = connections.try_for_each_concurrent(MAX_CONNECTIONS, |(stream, _)| serve(stream));
        tokio::select! {
            () = stop => Ok(()),
            ended = serving => ended.context("accept a connection"),
        }
    })
}

/// Serves one connection, whose failure concerns only its client.
async fn serve(stream: TcpStream) -> std::io::Result<()> {
    let connection = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service_fn(answer));
    let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
    Ok(())
}

async fn answer(request: Request<Incoming>) -> Result<Response<String>, Infallible> {
    if request.uri().path() == "/health" {
        return Ok(Response::new(r#"{"health":"true"}"#.into()));
    }
    let mut response = Response::new("skiff's stand-in for etcd answers only /health\n".into());
    *response.status_mut() = StatusCode::NOT_IMPLEMENTED;
    Ok(response)
}

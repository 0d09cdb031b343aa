//! Accepts the requests for exports: those of the node's own user on a Unix socket, and those of an
//! administrator from a server. Other nodes get none.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, future::BoxFuture};
use http::{Request, Response, StatusCode};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use skiff_protocol::volume::export::ARCHIVE;
use skiff_streaming::transfer::{Body, Caller, Handler, json_response};
use skiff_support::{absence::if_present, chain};
use skiff_volume::unblock;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{UnixListener, UnixStream},
};
use tracing::{debug, warn};

use super::{remove_leftovers, start};
use crate::{context::Context, disk::log_failed_removal, stream::Pacer};

const MAX_REQUEST_BYTES: u64 = 256;
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// Serves `/exports/VOLUME` and `/exports/VOLUME/archive`.
pub(crate) struct Exports(pub Arc<Context>);

impl Handler for Exports {
    fn answer<'a>(&'a self, from: &'a Caller, request: Request<Incoming>) -> BoxFuture<'a, Response<Body>> {
        Box::pin(async move {
            let context = &self.0;
            if *from != Caller::Server {
                return json_response(StatusCode::FORBIDDEN, &"only a server may read a volume".into());
            }
            match Vec::from_iter(request.uri().path().split('/').skip(2))[..] {
                [name] => {
                    let store = context.store.clone();
                    let name = name.to_owned();
                    match unblock(move || store.describe_files(&name)).await {
                        Ok(info) => json_response(StatusCode::OK, &serde_json::json!(info)),
                        Err(error) => json_response(StatusCode::CONFLICT, &chain(&error).into()),
                    }
                }
                [name, ARCHIVE] => {
                    let frames = start(context, name.into(), Arc::clone(&context.outgoing));
                    let body = StreamBody::new(frames.map(|bytes| Ok(Frame::data(bytes.into()))));
                    Response::new(Body::new(body))
                }
                _ => json_response(StatusCode::NOT_FOUND, &"unknown path".into()),
            }
        })
    }
}

/// Serves the commands on this machine, and removes what an earlier agent has left.
#[tracing::instrument(name = "export_listener", skip_all, fields(?socket))]
pub(crate) async fn listen(context: Arc<Context>, socket: PathBuf) {
    let store = context.store.clone();
    tokio::spawn(async move { log_failed_removal(unblock(move || remove_leftovers(&store)).await) });
    let (listener, user) = match bind(&socket) {
        Ok(bound) => bound,
        Err(error) => {
            warn!(%error, "cannot listen, so no volume in use can be exported here");
            return;
        }
    };
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let context = Arc::clone(&context);
                tokio::spawn(async move {
                    if let Err(error) = serve(&context, stream, user).await {
                        debug!(%error, "an export to a command has ended early");
                    }
                });
            }
            Err(error) => {
                debug!(%error, "failed to accept the request for an export");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Returns the listener, and the agent's user.
fn bind(socket: &Path) -> io::Result<(UnixListener, u32)> {
    if_present(fs::remove_file(socket))?;
    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, fs::Permissions::from_mode(0o600))?;
    Ok((listener, fs::metadata(socket)?.uid()))
}

async fn serve(context: &Arc<Context>, mut stream: UnixStream, user: u32) -> io::Result<()> {
    if stream.peer_cred()?.uid() != user {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut line = String::new();
    let mut request = BufReader::new((&mut stream).take(MAX_REQUEST_BYTES));
    request.read_line(&mut line).await?;
    let name = line.strip_suffix('\n').ok_or(io::ErrorKind::UnexpectedEof)?;
    let mut frames = pin!(start(context, name.into(), Arc::new(Pacer::new(|| None))));
    while let Some(frame) = frames.next().await {
        stream.write_all(&frame).await?;
    }
    Ok(())
}

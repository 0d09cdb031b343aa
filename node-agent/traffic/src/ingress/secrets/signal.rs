//! Follows the server's stream of changed Secrets (`skiff_protocol::ingress::secret_changes`).

use std::{collections::HashSet, io, time::Duration};

use futures::{
    AsyncBufReadExt as _, StreamExt as _,
    stream::{self, BoxStream},
};
use http::Request;
use kube::Client;
use serde::Deserialize;
use skiff_node_client::retry;
use skiff_protocol::ingress::secret_changes::{GROUP, RESOURCE, VERSION};
use skiff_support::backoff::Backoff;
use tokio::time::{sleep, timeout};
use tracing::debug;

const MAX_RETRY_DELAY: Duration = Duration::from_secs(3);
/// The timeout for one line. The server sends a line every minute.
const READ_TIMEOUT: Duration = Duration::from_secs(150);

/// A reason to read Secrets again.
pub(super) enum Signal {
    /// The Secrets in these buckets may have changed.
    Changed(HashSet<u16>),
    /// Any Secret may have changed.
    Reset,
}

#[derive(Deserialize)]
struct Line {
    revision: u64,
    buckets: Option<HashSet<u16>>,
}

struct Follower {
    client: Client,
    lines: Option<BoxStream<'static, io::Result<String>>>,
    revision: Option<u64>,
    backoff: Backoff,
    /// The wait before the next request.
    delay: Duration,
}

/// Yields signals forever. After a failure it resumes at the last revision.
pub(super) fn follow(client: Client) -> BoxStream<'static, Signal> {
    let follower = Follower {
        client,
        lines: None,
        revision: None,
        backoff: retry::backoff(MAX_RETRY_DELAY),
        delay: Duration::ZERO,
    };
    stream::unfold(follower, |mut follower| async move {
        Some((follower.next().await, follower))
    })
    .boxed()
}

impl Follower {
    async fn next(&mut self) -> Signal {
        loop {
            if let Some(lines) = &mut self.lines {
                // After a timeout, a failure or a line that does not parse, the watch resumes at the last
                // revision.
                if let Ok(Some(Ok(text))) = timeout(READ_TIMEOUT, lines.next()).await
                    && let Ok(Line { revision, buckets }) = serde_json::from_str(&text)
                {
                    self.revision = Some(revision);
                    self.backoff.reset();
                    return buckets.map_or(Signal::Reset, Signal::Changed);
                }
                self.lines = None;
            }
            sleep(self.delay).await;
            self.delay = self.backoff.next_jittered();
            match open(self.client.clone(), self.revision).await {
                Ok(lines) => self.lines = Some(lines),
                Err(error) => debug!(%error, "watching for changed Secrets failed; retrying"),
            }
        }
    }
}

async fn open(client: Client, after: Option<u64>) -> kube::Result<BoxStream<'static, io::Result<String>>> {
    let resume = after.map(|revision| format!("&resourceVersion={revision}"));
    let uri = format!(
        "/apis/{GROUP}/{VERSION}/{RESOURCE}?watch=true{}",
        resume.unwrap_or_default()
    );
    let request = Request::get(uri)
        .body(Vec::new())
        .map_err(kube::Error::HttpError)?;
    Ok(client.request_stream(request).await?.lines().boxed())
}

//! Follows the server's stream of configuration.

use std::{collections::HashMap, io, time::Duration};

use futures::{
    AsyncBufReadExt as _, StreamExt as _,
    stream::{self, BoxStream},
};
use http::Request;
use kube::Client;
use skiff_node_client::retry;
use skiff_protocol::gateway::{Item, Message, PATH};
use tokio::time::{sleep, timeout};
use tracing::warn;

const MAX_RETRY_DELAY: Duration = Duration::from_secs(3);
/// The timeout for one line. The server sends a line every minute.
const READ_TIMEOUT: Duration = Duration::from_secs(150);

type Lines = BoxStream<'static, io::Result<String>>;

/// Changes to apply together.
#[derive(Default)]
pub(super) struct Batch {
    /// The changed items by key. `None` removes an item.
    pub items: HashMap<String, Option<Item>>,
    /// Whether the batch is the whole configuration, so that all other items are gone.
    pub is_complete: bool,
}

impl Batch {
    /// Adds a line of the stream, and returns whether it ends the batch.
    pub fn add(&mut self, line: &str) -> serde_json::Result<bool> {
        match serde_json::from_str(line)? {
            Message::Set(key, item) => self.items.insert(key, Some(item)),
            Message::Remove(key) => self.items.insert(key, None),
            Message::Commit => return Ok(true),
        };
        Ok(false)
    }
}

/// Yields batches forever. A batch that was cut short is dropped, and the next connection starts with a
/// complete one.
pub(super) fn follow(client: Client) -> BoxStream<'static, Batch> {
    stream::unfold((client, None), |(client, mut lines)| async move {
        let mut backoff = retry::backoff(MAX_RETRY_DELAY);
        loop {
            match read(&client, lines.take()).await {
                Ok(Some((batch, rest))) => return Some((batch, (client, Some(rest)))),
                Ok(None) => {}
                Err(error) => warn!(%error, "reading the configuration of Gateways failed; retrying"),
            }
            sleep(backoff.next_jittered()).await;
        }
    })
    .boxed()
}

/// Reads one batch, from a new connection if there is none. Returns `None` if the server has ended the
/// stream.
async fn read(client: &Client, lines: Option<Lines>) -> io::Result<Option<(Batch, Lines)>> {
    let mut batch = Batch {
        items: HashMap::new(),
        is_complete: lines.is_none(),
    };
    let mut lines = match lines {
        Some(lines) => lines,
        None => {
            let request = Request::get(PATH).body(Vec::new()).map_err(io::Error::other)?;
            let body = timeout(READ_TIMEOUT, client.request_stream(request)).await?;
            body.map_err(io::Error::other)?.lines().boxed()
        }
    };
    while let Some(line) = timeout(READ_TIMEOUT, lines.next()).await? {
        if batch.add(&line?)? {
            return Ok(Some((batch, lines)));
        }
    }
    Ok(None)
}

//! Follows the server's stream of changed ConfigMaps and Secrets (`skiff_protocol::mounted_objects`).
//!
//! Each stream starts from the revisions in the cache, so a break loses no change. Until the next stream is
//! open, the objects are polled.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::{AsyncBufReadExt as _, StreamExt as _, stream::BoxStream};
use http::{Request, header::CONTENT_TYPE};
use skiff_node_client::retry;
use skiff_protocol::mounted_objects::{ABSENT, HEARTBEAT, MAX_OBJECTS, Object, PATH, Revision};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::{Entry, Objects, PERIOD, Source};

const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3);
/// The wait for further objects before a stream is opened for a new one. A pod usually brings several.
const GATHER_DELAY: Duration = Duration::from_millis(50);
/// The minimum lifetime of a stream per object in its request. It bounds the load that new pods cause.
const MIN_LIFETIME_PER_OBJECT: Duration = Duration::from_micros(250);
/// The longest name of a ConfigMap or Secret.
const MAX_NAME_BYTES: usize = 253;

type Lines = BoxStream<'static, io::Result<String>>;

/// The objects of one stream, each with the revision that is posted for it. The entries are held weakly, so
/// that the data of a Secret does not outlive its pods.
struct Selection(HashMap<Object, (Weak<Entry>, Revision)>);

/// Keeps a stream open for the objects in the cache, if there are any. Never returns.
pub(crate) async fn follow(objects: Arc<Objects>) {
    let mut backoff = retry::backoff(MAX_RETRY_DELAY);
    loop {
        let selection = Selection::new(&objects);
        if selection.0.is_empty() {
            objects.added.notified().await;
            sleep(GATHER_DELAY).await;
            continue;
        }
        let opened_at = Instant::now();
        let ended = stream(&objects, &selection).await;
        for entry in selection.entries() {
            entry.state.lock().is_followed = false;
        }
        let Err(error) = ended else { continue };
        debug!(%error, "the stream of changed ConfigMaps and Secrets ended");
        if opened_at.elapsed() > MAX_RETRY_DELAY {
            backoff.reset();
        }
        let delay = match error.kind() {
            io::ErrorKind::Unsupported => PERIOD,
            _ => backoff.next_jittered(),
        };
        sleep(delay).await;
    }
}

/// Opens a stream and applies its lines. Returns `Ok` when the cache has objects that need a new stream.
async fn stream(objects: &Arc<Objects>, selection: &Selection) -> io::Result<()> {
    let mut lines = timeout(OPEN_TIMEOUT, open(objects, selection)).await??;
    let mut changed = read(&mut lines).await?;
    for (entry, posted) in selection.0.values() {
        let Some(entry) = entry.upgrade() else { continue };
        // The server has compared the posted revision, so it cannot tell that the cache has read an object
        // which was created and deleted again in the meantime.
        let may_have_appeared = *posted == ABSENT && entry.reading.try_lock().is_err();
        if may_have_appeared || entry.revision() != Some(*posted) {
            objects.invalidate(&entry);
        }
        entry.state.lock().is_followed = true;
    }
    let mut outgrown = std::pin::pin!(async {
        loop {
            sleep(MIN_LIFETIME_PER_OBJECT * selection.0.len() as u32).await;
            objects.added.notified().await;
            sleep(GATHER_DELAY).await;
            let wanted = Selection::new(objects);
            if wanted.entries().any(|entry| !entry.state.lock().is_followed) {
                return;
            }
        }
    });
    loop {
        for object in changed {
            if let Some(entry) = selection.0.get(&object).and_then(|(entry, _)| entry.upgrade()) {
                objects.invalidate(&entry);
            }
        }
        changed = tokio::select! {
            line = read(&mut lines) => line?,
            () = &mut outgrown => return Ok(()),
        };
    }
}

async fn open(objects: &Objects, selection: &Selection) -> io::Result<Lines> {
    let subscription = selection.0.iter();
    let subscription = Vec::from_iter(subscription.map(|(object, (_, revision))| (object, revision)));
    // `watch=true` makes the request urgent, so that it does not queue behind the agent's other requests.
    let request = Request::post(format!("{PATH}?watch=true")).header(CONTENT_TYPE, "application/json");
    let request = request
        .body(serde_json::to_vec(&subscription)?)
        .map_err(io::Error::other)?;
    match objects.client.request_stream(request).await {
        Ok(body) => Ok(body.lines().boxed()),
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => {
            Err(io::Error::new(io::ErrorKind::Unsupported, status.message))
        }
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Returns the objects of the next line.
async fn read(lines: &mut Lines) -> io::Result<Vec<Object>> {
    let line = timeout(HEARTBEAT * 2, lines.next()).await?;
    Ok(serde_json::from_str(&line.ok_or(io::ErrorKind::UnexpectedEof)??)?)
}

impl Selection {
    /// Selects the cached objects that can change. If there are too many for a stream, the namespaces take
    /// turns, so that one cannot crowd out the others.
    fn new(objects: &Objects) -> Self {
        let mut entries = Vec::from_iter(objects.entries.lock().values().cloned());
        entries.sort_by_cached_key(|entry| entry.source.key());
        let mut counts = HashMap::<&str, usize>::new();
        let mut ranked = Vec::new();
        for entry in &entries {
            if let Source::Object(object) = &entry.source
                && is_possible_name(&object.name)
                && let Some(revision) = entry.revision()
            {
                let count = counts.entry(&object.namespace).or_default();
                *count += 1;
                ranked.push((*count, object, (Arc::downgrade(entry), revision)));
            }
        }
        ranked.sort_by_key(|(rank, ..)| *rank);
        let selected = ranked.into_iter().take(MAX_OBJECTS);
        Self(selected.map(|(_, object, held)| (object.clone(), held)).collect())
    }

    fn entries(&self) -> impl Iterator<Item = Arc<Entry>> {
        self.0.values().filter_map(|(entry, _)| entry.upgrade())
    }
}

/// Whether an object could have this name. A volume may have any text there, which must not make the request
/// too large.
fn is_possible_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.';
    name.len() <= MAX_NAME_BYTES && name.bytes().all(is_allowed)
}

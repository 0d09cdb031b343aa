//! Watches over HTTP: one frame per change, bookmarks in between.
//!
//! New events are sent as one chunk, whose bytes are shared by all identical watches (`shared.rs`). A watcher
//! owns only its position and the chunk in flight, even if its client is slow.

mod form;
mod shared;

use std::{pin::Pin, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{Stream, future::BoxFuture};
use skiff_resources::Resource;
use skiff_store::{Revision, StoredEntry};
use tokio::{
    task::{coop::consume_budget, yield_now},
    time::{Instant, Sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use form::Form;
pub(crate) use shared::SharedWatchCache;
use shared::{Feed, Span};

use crate::{
    budget::{Budget, Pool, Reservation},
    request::query::ListOptions,
    response::{
        gzip::{self, Part},
        unsent::UnsentValue,
    },
    selector::Selector,
    status::Status,
    storage::{Storage, is_secret, narrowed, selected_node},
    table::{Bookmark, View},
};

/// The interval between bookmarks. Kubernetes: a minute.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// The approximate chunk size: two TLS records, so that a slow client pins little memory.
const CHUNK_BYTES: usize = 32 << 10;
/// The chunk size before compression, which shrinks it to a tenth.
const GZIP_CHUNK_BYTES: usize = 256 << 10;
/// The objects to scan before yielding to the thread's other connections: a selector may skip nearly all of
/// them.
const SCAN_BATCH: usize = 256;

/// How long a watch outlives its resource, so that it still delivers the deletions that preceded that of the
/// definition.
const RETIRED_GRACE: Duration = Duration::from_secs(1);

/// The parameters of a watch.
pub(crate) struct Request {
    pub(crate) resource: Arc<Resource>,
    pub(crate) namespace: String,
    pub(crate) options: ListOptions,
    pub(crate) view: View,
    /// Frames in protobuf, else lines of JSON.
    pub(crate) protobuf: bool,
    /// Whether the client accepts gzip.
    pub(crate) gzip: bool,
    pub(crate) budget: Budget,
}

/// A started watch.
pub(crate) struct StartedWatch<S> {
    /// The watch's frames, in chunks.
    pub(crate) pieces: S,
    /// Whether the chunks are compressed with gzip.
    pub(crate) gzip: bool,
}

struct RunningWatch {
    shared: Arc<SharedWatchCache>,
    form: Form,
    /// The feed, which this watcher shares with those that get identical frames.
    feed: Option<Arc<Feed>>,
    /// The gzip stream, if the chunks are compressed.
    compressed: Option<gzip::Stream>,
    bookmarks: bool,
    /// The initial state, until it is sent.
    initial: Option<UnsentValue<(std::vec::IntoIter<StoredEntry>, Reservation)>>,
    /// Bookmark to send after `initial`.
    initial_end: Option<Revision>,
    watch: Result<skiff_store::Watch, Status>,
    deadline: Instant,
    next_bookmark: Instant,
    /// Fires at the deadline or the next bookmark, whichever is first.
    alarm: Pin<Box<Sleep>>,
    stopped: BoxFuture<'static, ()>,
    ended: bool,
    _count: crate::metrics::WatchGuard,
}

/// Starts a watch. Its frames end with the timeout, with an `ERROR` frame, or when the server stops.
///
/// # Errors
/// 400 for malformed selectors, 504 for a future revision. A revision that is too old is an `ERROR` frame, as
/// in Kubernetes.
pub(crate) async fn start(
    storage: &Storage,
    shared: &Arc<SharedWatchCache>,
    request: Request,
    stop: CancellationToken,
) -> Result<StartedWatch<impl Stream<Item = Bytes> + Send + use<>>, Status> {
    let Request {
        resource,
        namespace,
        options,
        view,
        protobuf,
        gzip,
        budget,
    } = request;
    let resource = &resource;
    let selector = Selector::parse(&options.label_selector, &options.field_selector, resource)?;
    let send_all = match options.send_initial_events {
        Some(wanted) => wanted,
        None => matches!(options.resource_version, None | Some(0)),
    };
    storage.fresh(options.resource_version).await?;
    let prefix = narrowed(resource, &namespace, &selector);
    let node = selected_node(resource, &selector).map(<[u8]>::to_vec);
    let mut initial = Vec::new();
    let mut reservation = Reservation::default();
    let after = if send_all {
        let mut page = match &node {
            Some(node) => storage.store().indexed(&prefix, node).map(StoredEntry::from),
            None => storage.scan_stored(prefix.clone())?,
        };
        if resource.custom.is_some() {
            reservation = budget.reservation(Pool::Lists);
            page = storage.copied(resource, page, &mut reservation).await?;
        }
        initial = page.entries;
        page.revision
    } else {
        match options.resource_version {
            Some(revision) if revision > 0 => revision,
            _ => storage.store().revision(),
        }
    };
    let timeout = match options.timeout_seconds {
        Some(seconds) if seconds > 0 => Duration::from_secs(seconds),
        _ => crate::response::stream_lifetime(),
    };
    let is_one_object = prefix != crate::storage::prefix(resource, &namespace);
    let is_whole = selector.is_empty() && namespace.is_empty();
    let filter = if view.redacted && is_whole {
        crate::redact::filter(resource)
    } else {
        None
    };
    let form = Form::new(
        storage.clone(),
        shared.clone(),
        resource.clone(),
        selector,
        view,
        protobuf,
    );
    let feed = form.feed(&prefix, &options);
    let feed = feed.map(|key| shared.join(key));
    // Secrets are not compressed, because the compressed length could leak their content.
    let gzip = gzip && !is_secret(resource) && feed.as_ref().is_some_and(SharedWatchCache::is_compressed);
    let watch = match (&node, filter) {
        (Some(node), _) => storage.store().watch_indexed(&prefix, node, after),
        (_, Some(filter)) => storage.store().watch_filtered(filter, after),
        _ if is_one_object => storage.store().watch_key(&prefix, after),
        _ => storage.store().watch_in_rounds(&prefix, after),
    };
    let now = Instant::now();
    let mut running = RunningWatch {
        shared: shared.clone(),
        feed,
        compressed: gzip.then(gzip::Stream::default),
        form,
        bookmarks: options.bookmarks,
        initial: (!initial.is_empty()).then(|| UnsentValue::new((initial.into_iter(), reservation))),
        initial_end: (options.send_initial_events == Some(true) && options.bookmarks).then_some(after),
        watch: watch.map_err(Status::from),
        deadline: now + timeout,
        next_bookmark: now + BOOKMARK_INTERVAL.mul_f64(0.9 + 0.2 * rand::random::<f64>()),
        alarm: Box::pin(sleep_until(now)),
        stopped: stopped(storage, resource, stop),
        ended: false,
        _count: storage.metrics().watch_started(resource),
    };
    running.set_alarm();
    let pieces = futures::stream::unfold(running, |mut running| async move {
        let piece = match running.next().await {
            Some(piece) => piece,
            None => running.compressed.take()?.end(),
        };
        Some((piece, running))
    });
    Ok(StartedWatch { pieces, gzip })
}

/// Resolves when the server stops, or the definition of a custom resource has changed or gone.
fn stopped(storage: &Storage, resource: &Arc<Resource>, stop: CancellationToken) -> BoxFuture<'static, ()> {
    if resource.custom.is_none() {
        return Box::pin(stop.cancelled_owned());
    }
    let retired = storage.retired(resource.clone());
    Box::pin(async move {
        let drained = async {
            retired.await;
            tokio::time::sleep(RETIRED_GRACE).await;
        };
        stop.run_until_cancelled(drained).await;
    })
}

impl RunningWatch {
    async fn next(&mut self) -> Option<Bytes> {
        if self.ended {
            return None;
        }
        while self.initial.is_some() || self.initial_end.is_some() {
            let piece = self.next_initial();
            if self.ended {
                return None;
            }
            if self.initial.is_some() {
                yield_now().await;
            }
            if let Some(piece) = piece {
                return Some(self.own(piece));
            }
        }
        loop {
            let watch = match &mut self.watch {
                Ok(watch) => watch,
                Err(status) => {
                    self.ended = true;
                    let error = self.form.error(status);
                    return Some(self.own(error));
                }
            };
            let changed = tokio::select! {
                biased;
                () = &mut self.stopped => {
                    self.ended = true;
                    return None;
                }
                // The alarm is polled before the changes, because an endless flow of them would starve it.
                () = &mut self.alarm => {
                    let bookmark = self.handle_alarm()?;
                    return Some(self.own(bookmark));
                }
                changed = watch.changed() => changed,
            };
            if changed.is_ok() && self.form.is_custom() {
                match Box::pin(self.custom_piece()).await {
                    Ok(piece) if piece.is_empty() => consume_budget().await,
                    Ok(piece) => return Some(piece),
                    Err(status) => self.watch = Err(status),
                }
                continue;
            }
            match changed.and_then(|()| self.piece()) {
                Ok(piece) if piece.is_empty() => consume_budget().await,
                Ok(piece) => return Some(piece),
                Err(skiff_store::Error::Closed(_)) => {
                    self.ended = true;
                    return None;
                }
                Err(error) => self.watch = Err(error.into()),
            }
        }
    }

    fn next_initial(&mut self) -> Option<Bytes> {
        let mut out = BytesMut::new();
        if let Some(initial) = &self.initial {
            let left = initial.take(|(entries, _)| {
                for entry in entries.take(SCAN_BATCH) {
                    self.form.initial(&mut out, &entry.into_entry());
                    if out.len() >= CHUNK_BYTES {
                        break;
                    }
                }
                entries.len()
            });
            match left {
                Some(0) => self.initial = None,
                Some(_) => {}
                // Its client did not read.
                None => {
                    self.ended = true;
                    return None;
                }
            }
        }
        if self.initial.is_none()
            && let Some(revision) = self.initial_end.take()
        {
            out.extend_from_slice(&self.form.bookmark(revision, Bookmark::InitialEventsEnd));
        }
        (!out.is_empty()).then(|| out.freeze())
    }

    /// Builds a chunk that is not shared with other watchers.
    fn own(&mut self, piece: Bytes) -> Bytes {
        match &mut self.compressed {
            Some(stream) => stream.add_plain(&piece),
            None => piece,
        }
    }

    /// Returns the next frames, built here or by another watcher of the feed; none if no change is visible.
    fn piece(&mut self) -> Result<Bytes, skiff_store::Error> {
        let Ok(watch) = &mut self.watch else {
            return Ok(Bytes::new());
        };
        let from = watch.position();
        let shared = &self.shared;
        let compressed = self.compressed.is_some();
        let known = || (self.feed.as_ref()).and_then(|feed| shared.span(feed, from, compressed));
        let mut span = known();
        let mut compressor = None;
        if span.is_none() && compressed {
            compressor = Some(shared.compressor());
            span = known();
        }
        let span = if let Some(known) = span {
            watch.skip_to(known.until);
            known
        } else {
            let next = (self.feed.as_ref()).and_then(|feed| shared.next_span(feed, from, compressed));
            let bytes = if compressed { GZIP_CHUNK_BYTES } else { CHUNK_BYTES };
            let events = watch.read_until(next.unwrap_or(Revision::MAX), bytes)?;
            let mut out = BytesMut::new();
            for event in &events {
                self.form.change(&mut out, event);
            }
            let until = watch.position();
            let frames = match &mut compressor {
                Some(compressor) => compressor.compress(&out),
                None => Part::plain(out.freeze()),
            };
            let span = Span { until, frames };
            if let Some(feed) = &self.feed {
                shared.keep(feed, from, compressed, &span);
            }
            span
        };
        Ok(match &mut self.compressed {
            Some(stream) => stream.add(&span.frames),
            None => span.frames.bytes,
        })
    }

    /// The next frames of a custom resource, whose conversion may wait for a webhook.
    async fn custom_piece(&mut self) -> Result<Bytes, Status> {
        let mut events = self
            .watch
            .as_mut()
            .map_err(|status| status.clone())?
            .read(CHUNK_BYTES)?;
        self.form.present(&mut events).await?;
        let mut out = BytesMut::new();
        for event in &events {
            self.form.change(&mut out, event);
        }
        Ok(out.freeze())
    }

    /// Handles the timer: ends the watch at its deadline, or sends a bookmark.
    fn handle_alarm(&mut self) -> Option<Bytes> {
        let now = Instant::now();
        self.ended = now >= self.deadline;
        if !self.bookmarks {
            return None;
        }
        self.next_bookmark = now + BOOKMARK_INTERVAL;
        self.set_alarm();
        let progress = self.watch.as_ref().map_or(0, skiff_store::Watch::progress);
        Some(self.form.bookmark(progress, Bookmark::Progress))
    }

    fn set_alarm(&mut self) {
        let at = if self.bookmarks {
            self.deadline.min(self.next_bookmark)
        } else {
            self.deadline
        };
        self.alarm.as_mut().reset(at);
    }
}

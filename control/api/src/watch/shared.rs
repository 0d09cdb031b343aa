//! Shares encoded frames between identical watches.
//!
//! A **feed** is the set of watchers with the same prefix, selectors and form. A **span** is a feed's frames
//! for the changes after a revision: the first watcher that needs it builds it, and the others get the same
//! bytes. Watchers are notified in rounds, which keeps their positions equal. The most recent spans are
//! cached.
//!
//! A late or new watcher builds a span only up to the start of a cached one, and shares from there. Otherwise
//! it would stay out of step until it has caught up, and its unshared work would delay the others too.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use skiff_store::Revision;

use crate::{
    recent::RecentCache,
    response::gzip::{Compressor, Part},
};

/// The cache size in bytes, for plain and for compressed spans each. At a thousand pod changes per second,
/// that holds a quarter of a second of plain spans and about seven seconds of compressed ones. A watcher that
/// lags further builds its own.
const SPANS: usize = 1 << 20;
/// The cache size for protobuf frames, which several feeds may need for one change.
const FRAMES: usize = 256 << 10;
/// The number of watchers in a feed at which compressing costs less than sending plain frames. Earlier
/// watchers stay uncompressed, and at a thousand changes per second each of them is sent as much as some
/// thirty compressed ones.
const MIN_GZIP_WATCHERS: usize = 16;

/// The properties that all watchers of a feed share.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct FeedKey {
    /// Address of the row: versions of a kind have different bytes.
    pub(super) resource: usize,
    pub(super) protobuf: bool,
    pub(super) redacted: bool,
    pub(super) prefix: Bytes,
    pub(super) labels: String,
    pub(super) fields: String,
}

/// A feed that has watchers.
pub(super) struct Feed(u64);

/// The frames of the changes in `(from, until]`, where `from` is in the key.
#[derive(Clone)]
pub(super) struct Span {
    pub(super) until: Revision,
    pub(super) frames: Part,
}

/// Spans by their feed and the revision after which they begin.
type Spans = Mutex<RecentCache<(u64, Revision), Span>>;

/// Identifies a frame of a change.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FrameKey {
    /// Address of the row.
    pub(super) resource: usize,
    pub(super) kind: &'static str,
    pub(super) revision: Revision,
    pub(super) key: Bytes,
}

/// The cache that all watches share.
pub(crate) struct SharedWatchCache {
    feeds: Mutex<HashMap<FeedKey, Weak<Feed>>>,
    next_feed: AtomicU64,
    plain: Spans,
    /// The compressed spans. They have their own cache, because plain spans are ten times as large and far
    /// cheaper to rebuild.
    compressed: Spans,
    frames: Mutex<RecentCache<FrameKey, Bytes>>,
    compressor: Mutex<Compressor>,
}

impl Default for SharedWatchCache {
    fn default() -> Self {
        Self {
            feeds: Mutex::default(),
            next_feed: AtomicU64::new(0),
            plain: Mutex::new(RecentCache::new(SPANS)),
            compressed: Mutex::new(RecentCache::new(SPANS)),
            frames: Mutex::new(RecentCache::new(FRAMES)),
            compressor: Mutex::default(),
        }
    }
}

impl SharedWatchCache {
    /// Adds a watcher, and returns its feed.
    pub(super) fn join(&self, key: FeedKey) -> Arc<Feed> {
        let mut feeds = self.feeds.lock();
        if let Some(feed) = feeds.get(&key).and_then(Weak::upgrade) {
            return feed;
        }
        if feeds.len() == feeds.capacity() {
            feeds.retain(|_, feed| feed.strong_count() > 0);
        }
        let feed = Arc::new(Feed(self.next_feed.fetch_add(1, Ordering::Relaxed)));
        feeds.insert(key, Arc::downgrade(&feed));
        feed
    }

    /// Whether compression is worthwhile for a new watcher of this feed.
    pub(super) fn is_compressed(feed: &Arc<Feed>) -> bool {
        Arc::strong_count(feed) > MIN_GZIP_WATCHERS
    }

    /// Returns the feed's cached span after `from`.
    pub(super) fn span(&self, feed: &Arc<Feed>, from: Revision, compressed: bool) -> Option<Span> {
        self.spans(compressed).lock().get(&(feed.0, from))
    }

    /// Returns the start of the feed's first cached span that is later than `from`.
    pub(super) fn next_span(&self, feed: &Arc<Feed>, from: Revision, compressed: bool) -> Option<Revision> {
        let later = (feed.0, from + 1)..(feed.0 + 1, 0);
        let spans = self.spans(compressed).lock();
        spans.first_key(later).map(|(_, from)| *from)
    }

    fn spans(&self, compressed: bool) -> &Spans {
        if compressed { &self.compressed } else { &self.plain }
    }

    /// Keeps a span for the other watchers of the feed, if it has any.
    pub(super) fn keep(&self, feed: &Arc<Feed>, from: Revision, compressed: bool, span: &Span) {
        if Arc::strong_count(feed) > 1 {
            let weight = span.frames.bytes.len();
            self.spans(compressed)
                .lock()
                .put((feed.0, from), span.clone(), weight);
        }
    }

    /// Locks the compressor while a span is built: waiting for a span is faster than building it twice.
    pub(super) fn compressor(&self) -> MutexGuard<'_, Compressor> {
        self.compressor.lock()
    }

    /// Returns the frame of a change, and builds it if it is not cached.
    pub(super) fn frame(&self, key: FrameKey, make: impl FnOnce() -> Bytes) -> Bytes {
        if let Some(known) = self.frames.lock().get(&key) {
            return known;
        }
        // The frame is built outside the lock: two threads may duplicate the work, but others do not wait.
        let frame = make();
        self.frames.lock().put(key, frame.clone(), frame.len());
        frame
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(prefix: &'static [u8]) -> FeedKey {
        FeedKey {
            resource: 1,
            protobuf: false,
            redacted: false,
            prefix: Bytes::from_static(prefix),
            labels: "a=b".into(),
            fields: String::new(),
        }
    }

    fn span(until: Revision, bytes: usize) -> Span {
        let frames = Part::plain(vec![0; bytes].into());
        Span { until, frames }
    }

    #[test]
    fn who_watches_the_same_is_in_one_feed_as_long_as_somebody_does() {
        let shared = SharedWatchCache::default();
        let one = shared.join(key(b"/a/"));
        let two = shared.join(key(b"/a/"));
        assert!(Arc::ptr_eq(&one, &two));
        let other = shared.join(key(b"/b/"));
        assert_ne!(one.0, other.0);
        let former = one.0;
        drop((one, two));
        assert_ne!(shared.join(key(b"/a/")).0, former);
        for number in 0..1000u32 {
            shared.join(FeedKey {
                labels: number.to_string(),
                ..key(b"/a/")
            });
        }
        assert!(
            shared.feeds.lock().len() < 100,
            "those without watchers are forgotten"
        );
    }

    #[test]
    fn a_span_is_kept_for_the_feed_it_was_made_for_only() {
        let shared = SharedWatchCache::default();
        let feed = shared.join(key(b"/a/"));
        shared.keep(&feed, 7, false, &span(9, 10));
        assert!(
            shared.span(&feed, 7, false).is_none(),
            "nobody else would take it"
        );
        let _second = shared.join(key(b"/a/"));
        let other = shared.join(key(b"/b/"));
        shared.keep(&feed, 7, false, &span(9, 10));
        // A concurrent watcher has read further. The first span stays, because others may have taken it.
        shared.keep(&feed, 7, false, &span(11, 20));
        assert_eq!(shared.span(&feed, 7, false).map(|span| span.until), Some(9));
        assert!(shared.span(&feed, 8, false).is_none());
        assert!(shared.span(&feed, 7, true).is_none(), "it is not packed");
        assert!(shared.span(&other, 7, false).is_none());
    }

    #[test]
    fn who_is_out_of_step_is_told_where_it_can_share_again() {
        let shared = SharedWatchCache::default();
        let feeds = [b"/a/", b"/a/", b"/b/", b"/b/"].map(|prefix| shared.join(key(prefix)));
        let [feed, _, other, _] = &feeds;
        shared.keep(feed, 10, true, &span(20, 10));
        shared.keep(feed, 20, true, &span(30, 10));
        shared.keep(other, 25, true, &span(30, 10));
        // Plain spans do not evict compressed ones.
        shared.keep(feed, 5, false, &span(30, SPANS - crate::recent::OVERHEAD));
        let next = [3, 12, 22].map(|from| shared.next_span(feed, from, true));
        assert_eq!(next, [Some(10), Some(20), None]);
    }

    #[test]
    fn a_frame_is_made_once() {
        let shared = SharedWatchCache::default();
        let made = std::cell::Cell::new(0);
        let get = |revision, kind| {
            let key = FrameKey {
                resource: 1,
                kind,
                revision,
                key: Bytes::from_static(b"/registry/core/pods/ns/a"),
            };
            shared.frame(key, || {
                made.set(made.get() + 1);
                Bytes::from(vec![0; 1 << 10])
            })
        };
        let first = get(1, "ADDED");
        assert!(std::ptr::eq(first.as_ptr(), get(1, "ADDED").as_ptr()));
        assert_eq!(made.get(), 1);
        // Another event type, as for a different selector, is another frame.
        get(1, "MODIFIED");
        assert_eq!(made.get(), 2);
    }
}

//! Rounds: wakes the watchers of a topic together, at a rate that leaves time for their wakeups and writes.
//!
//! A delivery costs about one write to a connection, whatever its size. So a round is followed by a pause
//! that grows with the number of watchers and of changes in the round; changes during the pause are batched
//! into the next round. When changes are rare the pause ends before the next one, which is announced at once.
//! A small number of watchers never waits.
//!
//! No change is left unannounced: it is recorded in the topic before [`Rounds::changed`], which either
//! announces it, finds a round `scheduled`, or schedules one. A round clears that flag *before* it reads the
//! newest revision. So either it reads this change, or the flag was clear and this change schedules the next
//! round.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::watch, time::Instant};

use crate::{Revision, throttle::Throttle};

/// The pause per watcher and change: about the CPU time of one small write.
const PAUSE_PER_DELIVERY: Duration = Duration::from_micros(5);
/// The most changes per round that lengthen the pause. Beyond that, bytes dominate a delivery's cost and a
/// longer pause saves nothing.
const MAX_COUNTED_CHANGES: u32 = 8;
/// The timer's resolution. Shorter pauses are skipped.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// The longest pause, so that any number of watchers is notified well within 100 ms.
const MAX_PAUSE: Duration = Duration::from_millis(40);

/// The rounds of one topic.
#[derive(Default)]
pub(crate) struct Rounds {
    /// The revision up to which all watchers may read.
    announced: watch::Sender<Revision>,
    /// The newest change.
    newest: AtomicU64,
    /// Changes since the last round.
    changes: AtomicU32,
    scheduled: AtomicBool,
    not_before: Mutex<Option<Instant>>,
    throttle: Option<Throttle>,
    /// The runtime for delayed rounds. Without it no round is delayed.
    runtime: OnceLock<Handle>,
}

impl Rounds {
    /// Creates rounds that a [`Throttle`] also limits.
    pub fn throttled() -> Self {
        Self {
            throttle: Some(Throttle::new()),
            ..Self::default()
        }
    }

    /// Subscribes a watcher to the rounds.
    pub fn join(&self) -> watch::Receiver<Revision> {
        if self.runtime.get().is_none()
            && let Ok(runtime) = Handle::try_current()
        {
            self.runtime.get_or_init(|| runtime);
        }
        self.announced.subscribe()
    }

    /// Counts a change. A call of [`changed`](Self::changed) must follow.
    pub fn note(&self) {
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    /// Announces the changes up to `newest`, or schedules a round for them.
    #[expect(clippy::disallowed_methods, reason = "the task is only a timer")]
    pub fn changed(self: &Arc<Self>, newest: Revision) {
        self.newest.fetch_max(newest, Ordering::Relaxed);
        match self.runtime.get() {
            Some(runtime) if !self.pause(MAX_COUNTED_CHANGES).is_zero() => {
                if !self.scheduled.swap(true, Ordering::AcqRel) {
                    runtime.spawn(self.clone().round());
                }
            }
            _ => self.announce(newest),
        }
    }

    async fn round(self: Arc<Self>) {
        let not_before = *self.not_before.lock();
        if let Some(not_before) = not_before {
            tokio::time::sleep_until(not_before).await;
        }
        if let Some(throttle) = &self.throttle {
            throttle.admit(self.watchers()).await;
        }
        self.scheduled.swap(false, Ordering::AcqRel);
        let changes = self.changes.swap(0, Ordering::Relaxed);
        *self.not_before.lock() = Some(Instant::now() + self.pause(changes));
        self.announce(self.newest.load(Ordering::Relaxed));
    }

    /// Wakes all watchers at once.
    pub fn announce(&self, newest: Revision) {
        if self.announced.receiver_count() > 0 {
            self.announced
                .send_modify(|announced| *announced = newest.max(*announced));
        }
    }

    fn watchers(&self) -> u32 {
        u32::try_from(self.announced.receiver_count()).unwrap_or(u32::MAX)
    }

    /// Returns the pause after a round with this many changes.
    fn pause(&self, changes: u32) -> Duration {
        let watchers = self.watchers();
        let pause =
            PAUSE_PER_DELIVERY.saturating_mul(watchers.saturating_mul(changes.clamp(1, MAX_COUNTED_CHANGES)));
        if pause < MIN_PAUSE {
            Duration::ZERO
        } else {
            pause.min(MAX_PAUSE)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(rounds: &Arc<Rounds>, revision: Revision) {
        rounds.note();
        rounds.changed(revision);
    }

    async fn told(receiver: &mut watch::Receiver<Revision>) -> (Revision, Duration) {
        let begun = Instant::now();
        receiver.changed().await.expect("the sender lives");
        (*receiver.borrow_and_update(), begun.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_watchers_are_told_of_every_change_at_once() {
        let rounds = Arc::new(Rounds::default());
        let mut watchers: Vec<_> = (0..10).map(|_| rounds.join()).collect();
        for revision in 1..100 {
            change(&rounds, revision);
            assert!(watchers.iter().all(|w| *w.borrow() == revision));
        }
        assert_eq!(told(&mut watchers[0]).await, (99, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn throttled_rounds_slow_down_after_a_burst_and_recover() {
        for (count, burst, steady_ms) in [(1000, 20, 500), (10_000, 5, 2000)] {
            let rounds = Arc::new(Rounds::throttled());
            let mut watchers: Vec<_> = (0..count).map(|_| rounds.join()).collect();
            for first in [1, 101] {
                let mut waits = Vec::new();
                for revision in first..first + 30 {
                    change(&rounds, revision);
                    let (announced, wait) = told(&mut watchers[0]).await;
                    assert_eq!(announced, revision);
                    waits.push(wait.as_millis());
                }
                assert!(waits[..burst].iter().all(|wait| *wait <= 41), "{waits:?}");
                assert!(
                    waits[burst + 2..]
                        .iter()
                        .all(|wait| wait.abs_diff(steady_ms) <= 1),
                    "{waits:?}"
                );
                tokio::time::advance(Duration::from_secs(12)).await;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_watchers_wait_for_their_round_when_changes_are_frequent() {
        let rounds = Arc::new(Rounds::default());
        let mut watchers: Vec<_> = (0..1000).map(|_| rounds.join()).collect();
        change(&rounds, 1);
        assert_eq!(told(&mut watchers[0]).await, (1, Duration::ZERO));
        // The pause after a round grows with its number of changes.
        let mut newest = 1;
        let mut before = 1;
        for changes in [4, 10, 20, 1, 1] {
            for _ in 0..changes {
                newest += 1;
                change(&rounds, newest);
            }
            let (revision, late) = told(&mut watchers[0]).await;
            let pause = PAUSE_PER_DELIVERY * 1000 * before.min(MAX_COUNTED_CHANGES);
            assert_eq!(revision, newest);
            assert!(
                late >= pause && late <= pause + MIN_PAUSE,
                "{late:?}, not {pause:?}"
            );
            assert!(watchers.iter().all(|w| *w.borrow() == newest));
            before = changes;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_watchers_do_not_wait_when_changes_are_seldom() {
        let rounds = Arc::new(Rounds::default());
        let mut watchers: Vec<_> = (0..1000).map(|_| rounds.join()).collect();
        for revision in 1..20 {
            change(&rounds, revision);
            assert_eq!(told(&mut watchers[0]).await, (revision, Duration::ZERO));
            tokio::time::sleep(PAUSE_PER_DELIVERY * 1000).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_comes_last_does_not_wait_for_its_round() {
        let rounds = Arc::new(Rounds::default());
        let mut watchers: Vec<_> = (0..1000).map(|_| rounds.join()).collect();
        change(&rounds, 1);
        told(&mut watchers[0]).await;
        change(&rounds, 2);
        rounds.announce(2);
        assert_eq!(told(&mut watchers[0]).await, (2, Duration::ZERO));
    }

    #[test]
    fn no_change_is_left_unannounced_whatever_the_threads_do() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_time()
            .build()
            .expect("a runtime");
        let rounds = Arc::new(Rounds::default());
        let _entered = runtime.enter();
        let mut watchers: Vec<_> = (0..100).map(|_| rounds.join()).collect();
        for revision in 1..=20_000 {
            change(&rounds, revision);
        }
        let last = async {
            watchers[0]
                .wait_for(|announced| *announced == 20_000)
                .await
                .map(|r| *r)
        };
        let last = runtime.block_on(async { tokio::time::timeout(Duration::from_secs(10), last).await });
        assert_eq!(last.expect("it is announced").expect("the sender lives"), 20_000);
    }
}

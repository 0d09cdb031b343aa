//! Holds back the statuses of a starting pod that a newer one is about to replace. Pods that start together
//! slow each other down, and writing all their intermediate statuses would slow them further. So the delays
//! grow with the number of starting pods.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout_at};

/// A delay that grows with the number of other pods that are held back.
pub(crate) struct Delay {
    alone: Duration,
    per_pod: Duration,
    longest: Duration,
}

/// The delay for a pod whose containers are being created.
pub(crate) const STARTING: Delay = Delay {
    alone: Duration::from_millis(150),
    per_pod: Duration::from_millis(20),
    longest: Duration::from_secs(2),
};

/// The delay for a pod that has just started, and may finish at once. The kubelet misses a run of up to a
/// second.
pub(crate) const SHORT_RUN: Delay = Delay {
    alone: Duration::ZERO,
    per_pod: Duration::from_millis(5),
    longest: Duration::from_millis(100),
};

/// [`STARTING`] for the pod of a Job, whose controller waits for its end and not for its start.
pub(crate) const JOB_STARTING: Delay = Delay {
    alone: Duration::from_millis(500),
    ..STARTING
};

/// [`SHORT_RUN`] for the pod of a Job.
pub(crate) const JOB_RUN: Delay = Delay {
    alone: Duration::from_millis(100),
    per_pod: Duration::from_millis(20),
    longest: Duration::from_millis(500),
};

/// Counts a node's pods that are held back: each holds a clone of the `Arc`.
#[derive(Default)]
pub(crate) struct Debouncer(Arc<()>);

impl Debouncer {
    /// Waits for `replaced`, or until the delay is over. An urgent delay does not grow.
    pub async fn wait(&self, delay: &Delay, is_urgent: bool, replaced: impl Future) {
        let held = Arc::clone(&self.0);
        let begun = Instant::now();
        let mut replaced = std::pin::pin!(replaced);
        let longest = if is_urgent { delay.alone } else { delay.longest };
        loop {
            let others = u32::try_from(Arc::strong_count(&held) - 2).unwrap_or(u32::MAX);
            let end = begun + (delay.alone + delay.per_pod * others).min(longest);
            if end <= Instant::now() || timeout_at(end, &mut replaced).await.is_ok() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_delay_grows_with_the_pods_up_to_a_bound_and_ends_with_a_newer_status() {
        let debouncer = Debouncer::default();
        for (delay, is_urgent, pods, millis) in [
            (&STARTING, false, 240, 2000),
            (&STARTING, true, 240, 150),
            (&STARTING, false, 11, 350),
            (&STARTING, false, 1, 150),
            (&SHORT_RUN, false, 1, 0),
            (&JOB_RUN, false, 1, 100),
            (&JOB_RUN, false, 240, 500),
        ] {
            let begun = Instant::now();
            futures::future::join_all((0..pods).map(|_| debouncer.wait(delay, is_urgent, pending::<()>())))
                .await;
            debouncer.wait(delay, is_urgent, ready(())).await;
            assert_eq!(begun.elapsed().as_millis(), millis);
        }
    }
}

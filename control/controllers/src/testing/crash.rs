//! Kills the controllers after each write of a scenario in turn.

use std::{fmt::Debug, time::Duration};

use super::Cluster;

const MINUTE: Duration = Duration::from_secs(60);

impl Cluster {
    /// Makes a change, lets the controllers die after some writes, and starts them again. Returns whether
    /// they had finished.
    pub async fn killed(&mut self, writes: i64, change: impl FnOnce(&Self)) -> bool {
        const SETTLE: Duration = Duration::from_secs(3);
        self.api.die_after(Some(writes));
        change(self);
        self.settle(SETTLE).await;
        let survived = !self.api.is_dead();
        self.restart().await;
        self.settle(SETTLE).await;
        survived
    }
}

/// Applies `change` to the cluster from `start`, kills the controllers after 1, 2, 3 … writes and restarts
/// them. Asserts that `outcome` always equals that of an undisturbed run, and returns it. CI tries a
/// [sample](skiff_test_skip::sample) of the writes.
pub async fn kill_at_every_write<T: PartialEq + Debug>(
    start: impl AsyncFn() -> Cluster,
    change: impl Fn(&Cluster),
    outcome: impl Fn(&Cluster) -> T,
) -> T {
    let mut cluster = start().await;
    change(&cluster);
    cluster.settle(MINUTE).await;
    let expected = outcome(&cluster);
    cluster.stop().await;
    for writes in skiff_test_skip::sample(1..300) {
        let mut cluster = start().await;
        cluster.api.die_after(Some(writes));
        change(&cluster);
        cluster.settle(Duration::from_secs(8)).await;
        let survived = !cluster.api.is_dead();
        cluster.restart().await;
        cluster.settle(MINUTE).await;
        assert_eq!(outcome(&cluster), expected, "killed after {writes} writes");
        cluster.stop().await;
        if survived {
            return expected;
        }
    }
    panic!("no run was long enough to finish");
}

//! Records the cost of each stage of a driver.

use std::{collections::BTreeMap, fmt};

/// A quantity that `skiff_counters` counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Counter {
    Bytes,
    Comparisons,
    Block(usize),
}

impl Counter {
    /// Returns the least that handling one item adds.
    pub(crate) fn unit(self) -> i64 {
        match self {
            Self::Bytes => 8,
            Self::Comparisons | Self::Block(_) => 1,
        }
    }

    /// Returns how much an object within the limits may cost, beyond what its size suggests. Either amount
    /// takes about a tenth of a second in a release build.
    pub(crate) fn budget(self) -> i64 {
        match self {
            Self::Bytes => 256 << 20,
            Self::Comparisons | Self::Block(_) => 20_000_000,
        }
    }
}

impl fmt::Display for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bytes => "allocated bytes",
            Self::Comparisons => "comparisons",
            Self::Block(_) => "executions of one block",
        })
    }
}

/// A stage and one of its counters.
pub(crate) type Key = (&'static str, Counter);

/// The costs of one run of a driver.
#[derive(Debug, Default)]
pub struct Meter {
    costs: BTreeMap<Key, i64>,
    pub(crate) limit: Option<String>,
    pub(crate) refusal: Option<String>,
}

impl Meter {
    /// Calls `work`, and adds what it does on this thread to the cost of a stage. Each stage is judged alone,
    /// so small stages find more.
    pub fn measure<T>(&mut self, stage: &'static str, work: impl FnOnce() -> T) -> T {
        let (result, counts) = skiff_counters::count(|| std::hint::black_box(work()));
        let totals = [
            (Counter::Bytes, counts.bytes),
            (Counter::Comparisons, counts.comparisons),
        ];
        let blocks = counts.blocks.into_iter().map(|(at, n)| (Counter::Block(at), n));
        for (counter, count) in totals.into_iter().chain(blocks) {
            *self.costs.entry((stage, counter)).or_default() += count.cast_signed();
        }
        result
    }

    /// Records that the product has refused the objects at a stated limit that admission cannot check, such
    /// as one that spans several objects. The cost up to the refusal still counts.
    pub fn stop_at_limit(&mut self, limit: impl fmt::Display) {
        self.limit = Some(limit.to_string());
    }

    /// Records that the server has refused the objects. Unless the message states a limit, the growth tests
    /// nothing, and fails.
    pub fn refuse(&mut self, message: &str) {
        if crate::objects::states_limit(message) {
            self.stop_at_limit(message);
        } else {
            self.refusal = Some(message.chars().take(300).collect());
        }
    }

    pub(crate) fn get(&self, key: Key) -> i64 {
        self.costs.get(&key).copied().unwrap_or(0)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> {
        self.costs.keys().copied()
    }
}

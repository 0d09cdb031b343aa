//! A metric family whose series end with the objects that their labels name.

use std::{collections::HashMap, fmt, hash::Hash, sync::Arc};

use parking_lot::{RwLock, RwLockWriteGuard};
use prometheus_client::{
    encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder},
    metrics::{MetricType, TypedMetric},
};

/// A family for labels that users can choose. It drops the series of deleted objects by itself, before each
/// scrape and whenever it has doubled. So it needs no notice of a deletion, and a request that ends after the
/// deletion leaves nothing behind. Clones share their series.
pub(crate) struct LiveFamily<L, M>(Arc<Inner<L, M>>);

struct Inner<L, M> {
    state: RwLock<State<L, M>>,
    new: fn() -> M,
    exists: Box<dyn Fn(&L) -> bool + Send + Sync>,
}

struct State<L, M> {
    series: HashMap<L, M>,
    /// The number of series that the last sweep left.
    swept: usize,
}

impl<L: Eq + Hash, M> LiveFamily<L, M> {
    /// `exists` tells whether the objects that some labels name still exist. It must not use this family.
    pub(crate) fn new(new: fn() -> M, exists: impl Fn(&L) -> bool + Send + Sync + 'static) -> Self {
        let state = State {
            series: HashMap::new(),
            swept: 0,
        };
        Self(Arc::new(Inner {
            state: RwLock::new(state),
            new,
            exists: Box::new(exists),
        }))
    }

    /// Calls `update` with the series of these labels, and creates that if it is missing.
    pub(crate) fn with<T>(&self, labels: L, update: impl FnOnce(&M) -> T) -> T {
        if let Some(series) = self.0.state.read().series.get(&labels) {
            return update(series);
        }
        let mut state = self.0.state.write();
        if state.series.len() >= 2 * state.swept {
            self.sweep(&mut state);
        }
        update(state.series.entry(labels).or_insert_with(self.0.new))
    }

    fn sweep(&self, state: &mut State<L, M>) {
        state.series.retain(|labels, _| (self.0.exists)(labels));
        state.swept = state.series.len();
    }
}

impl<L, M> Clone for LiveFamily<L, M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<L, M> fmt::Debug for LiveFamily<L, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LiveFamily")
    }
}

impl<L: Eq + Hash + EncodeLabelSet, M: EncodeMetric + TypedMetric> EncodeMetric for LiveFamily<L, M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let mut state = self.0.state.write();
        self.sweep(&mut state);
        for (labels, series) in &RwLockWriteGuard::downgrade(state).series {
            series.encode(encoder.encode_family(labels)?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }

    fn is_empty(&self) -> bool {
        self.0.state.read().series.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::counter::Counter;

    use super::*;

    #[test]
    fn a_family_that_nobody_scrapes_does_not_grow_with_deleted_objects() {
        let family = LiveFamily::<u32, Counter>::new(Counter::default, |number| *number < 10);
        for number in 0..1000 {
            family.with(0, Counter::inc);
            family.with(number, Counter::get);
            assert!(family.0.state.read().series.len() <= 20);
        }
        assert_eq!(family.with(0, Counter::get), 1000);
    }
}

//! Holds back a tenant's changes while they are prepared in slices, so that the changes of other tenants go
//! on.

use std::collections::BTreeMap;

/// The changes that wait for their preparation, in one batch `T` for each tenant.
///
/// A batch whose preparation has begun takes no further change. So it is finished in bounded time, however
/// often its tenant writes.
#[derive(Debug, Default)]
pub struct Staging<T> {
    begun: BTreeMap<String, T>,
    next: BTreeMap<String, T>,
}

impl<T: Default> Staging<T> {
    /// Returns the batch to which a tenant's next change is to be added.
    pub fn batch(&mut self, tenant: &str) -> &mut T {
        self.next.entry(tenant.to_owned()).or_default()
    }

    /// Gives each tenant one call of `prepare`, which does a bounded amount of work and returns whether the
    /// batch is ready. Removes and returns the batches that are ready.
    pub fn advance(&mut self, mut prepare: impl FnMut(&mut T) -> bool) -> Vec<T> {
        let free = self
            .next
            .extract_if(.., |tenant, _| !self.begun.contains_key(tenant));
        let free = Vec::from_iter(free);
        self.begun.extend(free);
        let ready = self.begun.extract_if(.., |_, batch| prepare(batch));
        ready.map(|(_, batch)| batch).collect()
    }

    /// Whether [`Self::advance`] has work to do.
    pub fn is_busy(&self) -> bool {
        !(self.begun.is_empty() && self.next.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn a_light_tenant_waits_for_nobody_and_a_busy_one_gets_all_its_changes_in_order() {
        for seed in 0..100 {
            let mut random = StdRng::seed_from_u64(seed);
            // A change is its number, or `None` for the light tenant, and the slices that it still needs.
            let mut staging = Staging::<Vec<(Option<u32>, u32)>>::default();
            let prepare = |batch: &mut Vec<(Option<u32>, u32)>| {
                if let Some((_, slices)) = batch.iter_mut().find(|(_, slices)| *slices > 0) {
                    *slices -= 1;
                }
                batch.iter().all(|(_, slices)| *slices == 0)
            };
            let mut done = Vec::new();
            for number in 0..50 {
                staging
                    .batch("red")
                    .push((Some(number), random.random_range(2..6)));
                staging.batch("blue").push((None, 1));
                let ready = staging.advance(prepare).concat();
                assert!(ready.contains(&(None, 0)), "seed {seed}");
                done.extend(ready);
            }
            assert!(done.contains(&(Some(1), 0)), "seed {seed}");
            while staging.is_busy() {
                done.extend(staging.advance(prepare).concat());
            }
            assert!(
                done.iter().filter_map(|(number, _)| *number).eq(0..50),
                "seed {seed}"
            );
        }
    }
}

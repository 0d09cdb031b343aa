//! A budget for holders that cannot wait, such as the lines in the queue of a log.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;

/// A budget of which a tenant may hold as much as is free. So a lone tenant gets half, and a latecomer still
/// finds room. Clones share the budget.
#[derive(Clone, Debug)]
pub struct Allowance(Arc<Mutex<Holdings>>);

#[derive(Debug)]
struct Holdings {
    free: usize,
    /// The amount that each tenant holds. A tenant that holds nothing has no entry.
    by_tenant: HashMap<Arc<str>, usize>,
}

/// A part of an [`Allowance`]. Dropping it frees that part.
#[derive(Debug)]
#[must_use = "dropping a Charge frees its amount"]
pub struct Charge {
    allowance: Allowance,
    tenant: Arc<str>,
    amount: usize,
}

impl Allowance {
    /// Creates an allowance with all of `size` free.
    pub fn new(size: usize) -> Self {
        Self(Arc::new(Mutex::new(Holdings {
            free: size,
            by_tenant: HashMap::new(),
        })))
    }

    /// Takes `amount`, unless the tenant would then hold more than is free now.
    pub fn take(&self, tenant: &str, amount: usize) -> Option<Charge> {
        let mut holdings = self.0.lock();
        let held = holdings.by_tenant.get(tenant).copied().unwrap_or(0) + amount;
        if held > holdings.free {
            return None;
        }
        let tenant = Arc::from(tenant);
        holdings.free -= amount;
        holdings.by_tenant.insert(Arc::clone(&tenant), held);
        Some(Charge {
            allowance: self.clone(),
            tenant,
            amount,
        })
    }
}

impl Charge {
    /// Returns the tenant that holds this part.
    pub fn tenant(&self) -> &str {
        &self.tenant
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut holdings = self.allowance.0.lock();
        holdings.free += self.amount;
        if let Some(held) = holdings.by_tenant.get_mut(&self.tenant) {
            *held -= self.amount;
            if *held == 0 {
                holdings.by_tenant.remove(&self.tenant);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn four_floods_stay_within_the_size_and_leave_room_for_a_fifth_tenant() {
        for seed in 0..100 {
            let mut random = StdRng::seed_from_u64(seed);
            let size = random.random_range(2000..8000);
            let allowance = Allowance::new(size);
            let mut held = Vec::new();
            assert_eq!(
                Vec::from_iter(std::iter::from_fn(|| allowance.take("lone", 1))).len(),
                size.div_ceil(2)
            );
            for _ in 0..30 {
                let tenant = format!("red-{}", random.random_range(0..4));
                held.extend(std::iter::from_fn(|| {
                    allowance.take(&tenant, random.random_range(1..30))
                }));
                assert!(
                    held.iter().map(|charge| charge.amount).sum::<usize>() <= size,
                    "seed {seed}"
                );
                assert!(allowance.take("blue", size / 32).is_some(), "seed {seed}");
                held.retain(|_| random.random_bool(0.9));
            }
            drop(held);
            let holdings = allowance.0.lock();
            assert!(
                holdings.free == size && holdings.by_tenant.is_empty(),
                "seed {seed}"
            );
        }
    }
}

//! Collects the translated connections that policies have denied.
//!
//! The policy table counts them, so that nothing is added to the path of an allowed packet. Each change of
//! the policies resets those counters, and so they are read before.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tracing::debug;

use crate::{
    nftables::{self, TranslatedDestination},
    policy,
};

/// The denials that no frontend has been charged with yet. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Denials(Arc<Mutex<DenialCounts>>);

#[derive(Default)]
struct DenialCounts {
    /// The counters at their last reading; `None` unless this process has installed a table that counts.
    read: Option<HashMap<TranslatedDestination, u64>>,
    pending: HashMap<TranslatedDestination, u64>,
}

impl Denials {
    /// Reads the counters in the calling thread's namespace, the node's. A failed reading loses nothing until
    /// they are reset.
    pub fn collect(&self) {
        if self.0.lock().read.is_none() {
            return;
        }
        let counted = match nftables::tallies(policy::TABLE, policy::DENIALS) {
            Ok(counted) => counted,
            Err(error) => {
                debug!(%error, "failed to read the counters of denied connections");
                return;
            }
        };
        let mut counts = self.0.lock();
        let before = counts.read.take().unwrap_or_default();
        for (key, count) in &counted {
            let added = count.saturating_sub(before.get(key).copied().unwrap_or(0));
            if added > 0 {
                *counts.pending.entry(*key).or_default() += added;
            }
        }
        counts.read = Some(counted);
    }

    /// Records that the counters have been reset, and whether the table still counts.
    pub fn start_over(&self, is_counting: bool) {
        self.0.lock().read = is_counting.then(HashMap::new);
    }

    /// Returns the denials that were collected since the last call.
    pub fn take(&self) -> HashMap<TranslatedDestination, u64> {
        std::mem::take(&mut self.0.lock().pending)
    }
}

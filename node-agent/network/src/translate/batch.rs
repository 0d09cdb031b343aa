//! Changes the slots of many frontends in few transactions. The kernel checks the whole table in each one, so
//! a transaction for each frontend would cost the square of their number.

use std::{
    collections::{HashMap, HashSet},
    io,
    net::SocketAddrV4,
    sync::atomic::Ordering::Relaxed,
};

use skiff_netns_proxy::{Frontend, Protocol, RoundRobin};
use tracing::{debug, warn};

use super::{
    Frontends, Translation, conntrack,
    table::{self, TABLE, add_change, number, without},
};
use crate::nftables::Changes;

/// The size at which a transaction takes no further frontend. An ordinary user may send 416 KiB by default.
const TRANSACTION_BYTES: usize = 128 << 10;

/// The change of one frontend.
struct Change {
    number: u32,
    frontend: Frontend,
    before: RoundRobin,
    after: RoundRobin,
}

impl Change {
    fn removed_backends(&self) -> Vec<SocketAddrV4> {
        without(&self.before.backends, &self.after.backends)
    }

    /// Reads how many connections the removed backends were given. Call it before the change, because their
    /// counters disappear with their chains.
    fn read_given(&self) -> io::Result<u64> {
        let removed = self.removed_backends().into_iter();
        removed.map(|backend| table::given(self.number, backend)).sum()
    }

    fn add_to(&self, transaction: Changes<'static>) -> Changes<'static> {
        add_change(transaction, self.number, self.frontend, &self.before, &self.after)
    }

    /// Applies the change alone, and returns the result of [`Self::read_given`].
    fn commit(&self) -> io::Result<u64> {
        let given = self.read_given()?;
        self.add_to(Changes::ipv4(TABLE)).commit().map_err(|refused| {
            debug!(what = refused.operation, "the kernel refused");
            refused.source
        })?;
        Ok(given)
    }
}

/// Applies `changes` in the calling thread's namespace. Returns the result of [`Change::read_given`] for each
/// one that the kernel has accepted.
fn commit_all(changes: &[Change]) -> Vec<io::Result<u64>> {
    let mut outcomes = Vec::new();
    while outcomes.len() < changes.len() {
        let left = &changes[outcomes.len()..];
        let mut transaction = Changes::ipv4(TABLE);
        let mut count = 0;
        while count < left.len() && transaction.size() < TRANSACTION_BYTES {
            transaction = left[count].add_to(transaction);
            count += 1;
        }
        let batch = &left[..count];
        let given: io::Result<Vec<u64>> = batch.iter().map(Change::read_given).collect();
        if let Ok(given) = given
            && transaction.commit().is_ok()
        {
            outcomes.extend(given.into_iter().map(Ok));
        } else {
            // A frontend that the kernel refuses must not keep the others from their slots.
            outcomes.extend(batch.iter().map(Change::commit));
        }
    }
    // A UDP flow never ends by itself, so the flows to removed backends are deleted.
    let mut removed = HashSet::new();
    for (change, outcome) in changes.iter().zip(&outcomes) {
        if change.frontend.protocol == Protocol::Udp && outcome.is_ok() {
            let backends = change.removed_backends().into_iter();
            removed.extend(backends.map(|backend| (change.number, backend)));
        }
    }
    if !removed.is_empty()
        && let Err(error) = conntrack::forget(|flow| removed.contains(&(flow.mark, flow.backend)))
    {
        warn!(%error, "failed to end the UDP flows to removed backends");
    }
    outcomes
}

impl Translation {
    /// Gives each frontend its slots, in the kernel and in `frontends`. Returns the outcome for each.
    pub(super) async fn change(
        &self,
        frontends: &mut Frontends,
        wanted: &[(Frontend, RoundRobin)],
    ) -> Vec<io::Result<()>> {
        self.charge_denials(frontends);
        let mut owners = HashMap::new();
        let mut changes = Vec::new();
        for (frontend, after) in wanted {
            let number = number(*frontend);
            let known = frontends.get(&number);
            let owner = owners
                .entry(number)
                .or_insert(known.map_or(*frontend, |(owner, _)| *owner));
            if owner == frontend {
                changes.push(Change {
                    number,
                    frontend: *frontend,
                    before: known.map_or_default(|(_, known)| known.round_robin.clone()),
                    after: after.clone(),
                });
            }
        }
        let committed = if self.is_earlier.load(Relaxed) {
            // `complete` installs these frontends later, with all others.
            Ok(changes.iter().map(|_| Ok(0)).collect())
        } else {
            self.node.run(move || commit_all(&changes)).await
        };
        let mut committed = match committed {
            Ok(outcomes) => outcomes.into_iter(),
            Err(error) => {
                let failure = || Err(io::Error::new(error.kind(), error.to_string()));
                return std::iter::repeat_with(failure).take(wanted.len()).collect();
            }
        };
        let record = |(frontend, round_robin): &(Frontend, RoundRobin)| {
            let number = number(*frontend);
            // Two frontends have the same hash, which happens for one in four billion pairs.
            if owners[&number] != *frontend {
                return Err(io::Error::other("another service has the same number"));
            }
            let given = committed.next().expect("each change has an outcome")?;
            if round_robin.backends.is_empty() {
                frontends.remove(&number);
                return Ok(());
            }
            let (_, known) = frontends.entry(number).or_insert((*frontend, Default::default()));
            known.round_robin = round_robin.clone();
            known.earlier += given;
            known
                .denied_by_backend
                .retain(|backend, _| round_robin.backends.contains(backend));
            Ok(())
        };
        wanted.iter().map(record).collect()
    }
}

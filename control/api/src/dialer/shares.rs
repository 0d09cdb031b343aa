//! Limits the streams that one namespace or one peer has in a node's tunnel, so that they leave room for
//! webhooks and for each other.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::status::Status;

const STREAMS_PER_NAMESPACE: usize = 256;
/// The streams per peer. A peer needs one; the rest leaves room for streams that it has lost and that are not
/// closed yet.
const STREAMS_PER_PEER: usize = 8;
const TRANSFERS_PER_USER: usize = 64;

/// The owner of a share.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Holder {
    /// A namespace, for the streams to its pods.
    Namespace(String),
    /// Another node, for its packets.
    Peer(String),
    /// A user or a node, for its transfer streams.
    Transfers(String),
}

/// The shares in use, by node and holder. A share lives as long as its permits.
#[derive(Default)]
pub(super) struct Shares(Mutex<HashMap<(String, Holder), Weak<Semaphore>>>);

impl Shares {
    /// Takes a permit for one stream, or fails with 429.
    pub(super) fn take(&self, node: &str, holder: &Holder) -> Result<OwnedSemaphorePermit, Status> {
        let mut shares = self.0.lock();
        let key = (node.to_owned(), holder.clone());
        let share = shares.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            shares.retain(|_, share| share.strong_count() > 0);
            let share = Arc::new(Semaphore::new(match holder {
                Holder::Namespace(_) => STREAMS_PER_NAMESPACE,
                Holder::Peer(_) => STREAMS_PER_PEER,
                Holder::Transfers(_) => TRANSFERS_PER_USER,
            }));
            shares.insert(key, Arc::downgrade(&share));
            share
        });
        share.try_acquire_owned().map_err(|_| {
            let message = match holder {
                Holder::Namespace(namespace) => {
                    format!("too many streams to pods of namespace \"{namespace}\" on node \"{node}\"")
                }
                Holder::Transfers(_) => format!("too many transfers to node \"{node}\""),
                Holder::Peer(peer) => format!("too many streams from node \"{peer}\" to node \"{node}\""),
            };
            Status::new(429, "TooManyRequests", message).retry_after(1)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_uses_up_only_its_own_share_of_one_node() {
        let shares = Shares::default();
        let peer = Holder::Peer("a".into());
        let mut held: Vec<_> = std::iter::from_fn(|| shares.take("n1", &peer).ok()).collect();
        assert_eq!(held.len(), STREAMS_PER_PEER);
        assert!(shares.take("n2", &peer).is_ok());
        for other in [Holder::Peer("b".into()), Holder::Namespace("a".into())] {
            assert!(shares.take("n1", &other).is_ok());
        }
        held.pop();
        assert!(shares.take("n1", &peer).is_ok());
    }
}

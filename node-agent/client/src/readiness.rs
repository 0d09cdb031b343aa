//! Tracks the lists and watches that a node needs before it can start pods and serve Services.

use std::collections::BTreeSet;

use tokio::sync::watch;

type Reasons = BTreeSet<String>;

/// The reasons why the node cannot do its work. The node is not Ready while there are any. Clones share the
/// reasons.
#[derive(Clone, Debug, Default)]
pub struct Readiness(watch::Sender<Reasons>);

impl Readiness {
    /// Keeps the node from being Ready until the first list of a resource is complete. Call it before the
    /// node reports its status.
    pub fn require(&self, resource: &str) -> Obstacle {
        self.withhold(format!("the node has not yet listed {resource}"))
    }

    /// Keeps the node from being Ready until the result is dropped. No two obstacles may have the same
    /// reason.
    pub(crate) fn withhold(&self, reason: String) -> Obstacle {
        self.0.send_modify(|reasons| {
            reasons.insert(reason.clone());
        });
        Obstacle {
            readiness: self.clone(),
            reason,
        }
    }

    /// Returns a receiver of the reasons why the node is not Ready.
    pub fn reasons(&self) -> watch::Receiver<Reasons> {
        self.0.subscribe()
    }

    /// Returns why the node is not Ready, if it has an obstacle.
    pub fn refusal(&self) -> Option<String> {
        let reasons = Vec::from_iter(self.0.borrow().iter().cloned());
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }
}

/// A reason why the node is not Ready, which holds until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Obstacle {
    readiness: Readiness,
    reason: String,
}

impl Drop for Obstacle {
    fn drop(&mut self) {
        self.readiness.0.send_modify(|reasons| {
            reasons.remove(&self.reason);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_refused_until_every_list_is_complete() {
        let readiness = Readiness::default();
        let pods = readiness.require("Pods");
        let services = readiness.require("Services");
        let mut reasons = readiness.reasons();
        assert_eq!(
            readiness.refusal().unwrap(),
            "the node has not yet listed Pods; the node has not yet listed Services"
        );
        drop(pods);
        assert_eq!(
            readiness.refusal().unwrap(),
            "the node has not yet listed Services"
        );
        reasons.mark_unchanged();
        drop(services);
        assert!(reasons.has_changed().unwrap());
        assert_eq!(readiness.refusal(), None);
    }
}

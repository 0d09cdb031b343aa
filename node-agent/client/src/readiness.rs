//! The lists that a node needs before it can start pods and serve Services.

use std::collections::BTreeSet;

use tokio::sync::watch;

type Names = BTreeSet<&'static str>;

/// The names of the resources whose first list is incomplete. The node is not Ready while there are any.
#[derive(Debug, Default)]
pub struct FirstLists(watch::Sender<Names>);

impl FirstLists {
    /// Keeps the node from being Ready until the result is dropped. Call it before the node reports its status.
    pub fn require(&self, resource: &'static str) -> PendingList {
        self.0.send_modify(|pending| _ = pending.insert(resource));
        PendingList {
            pending: self.0.clone(),
            resource,
        }
    }

    /// Follows the names.
    pub fn pending(&self) -> watch::Receiver<Names> {
        self.0.subscribe()
    }

    /// Returns the reason why the node is not Ready, if a list is incomplete.
    pub fn refusal(&self) -> Option<String> {
        let pending = Vec::from_iter(self.0.borrow().iter().copied());
        (!pending.is_empty()).then(|| format!("the node has not yet listed {}", pending.join(", ")))
    }
}

/// A list that is incomplete until this is dropped.
#[derive(Debug)]
#[must_use]
pub struct PendingList {
    pending: watch::Sender<Names>,
    resource: &'static str,
}

impl Drop for PendingList {
    fn drop(&mut self) {
        self.pending
            .send_modify(|pending| _ = pending.remove(self.resource));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_refused_until_every_list_is_complete() {
        let lists = FirstLists::default();
        let (pods, services) = (lists.require("Pods"), lists.require("Services"));
        let mut pending = lists.pending();
        assert_eq!(
            lists.refusal().unwrap(),
            "the node has not yet listed Pods, Services"
        );
        drop(pods);
        assert_eq!(lists.refusal().unwrap(), "the node has not yet listed Services");
        pending.mark_unchanged();
        drop(services);
        assert!(pending.has_changed().unwrap());
        assert_eq!(lists.refusal(), None);
    }
}

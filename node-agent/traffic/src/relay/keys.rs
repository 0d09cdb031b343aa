//! The certificate keys that the Nodes name. A displaced machine still has a valid certificate for its former
//! name, but not the key that the Node names.

use std::{collections::HashMap, io};

use tokio::sync::watch;

/// The hash of each Node's key, by name; `None` for a Node that was stored without one.
pub(crate) type ByNode = HashMap<String, Option<String>>;

/// The current [`ByNode`].
#[derive(Default)]
pub(crate) struct NodeKeys(watch::Sender<ByNode>);

impl NodeKeys {
    pub fn set(&self, keys: ByNode) {
        self.0
            .send_if_modified(|known| std::mem::replace(known, keys) != *known);
    }

    /// Refuses a peer whose Node does not exist, or names another key.
    pub(super) fn check(&self, node: &str, key: &str) -> io::Result<()> {
        let keys = self.0.borrow();
        if keys.contains_key(node) && !is_replaced(&keys, node, key) {
            return Ok(());
        }
        Err(io::Error::from_raw_os_error(libc::EACCES))
    }

    /// Returns when the Node names another key. Deleting the Node is not enough, because it may come back.
    pub(super) async fn replaced(&self, node: &str, key: &str) {
        let _ = self
            .0
            .subscribe()
            .wait_for(|keys| is_replaced(keys, node, key))
            .await;
    }
}

fn is_replaced(keys: &ByNode, node: &str, key: &str) -> bool {
    matches!(keys.get(node), Some(Some(named)) if named != key)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_peer_needs_the_key_that_its_node_names() {
        let keys = NodeKeys::default();
        keys.set([("a".into(), Some("old".into())), ("b".into(), None)].into());
        assert!(keys.check("a", "old").is_ok() && keys.check("b", "any").is_ok());
        let mut replaced = Box::pin(keys.replaced("a", "old"));
        keys.set(ByNode::new());
        assert!(keys.check("a", "old").is_err());
        assert!((&mut replaced).now_or_never().is_none());
        keys.set([("a".into(), Some("new".into()))].into());
        assert!(keys.check("a", "old").is_err() && keys.check("a", "new").is_ok());
        assert!(replaced.now_or_never().is_some());
    }
}

//! The stream of configuration to a node: everything once, then the differences. All nodes share the encoded
//! lines.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use skiff_protocol::gateway::{Item, Message};

use crate::Resolutions;

/// The longest time without a message, so that a node can tell an idle stream from a dead one.
const KEEP_ALIVE: Duration = Duration::from_secs(60);

/// Encoded [`Message::Set`] lines by key.
pub type Items = HashMap<Arc<str>, Bytes>;

pub fn encode(key: &str, item: Item) -> Bytes {
    line(&Message::Set(key.to_owned(), item))
}

fn line(message: &Message) -> Bytes {
    let mut line = serde_json::to_vec(message).expect("messages have no maps, so they always serialize");
    line.push(b'\n');
    line.into_boxed_slice().into()
}

/// One version of the configuration.
#[derive(Default)]
pub struct Snapshot {
    sequence: u64,
    pub items: Items,
    /// The lines that turn the previous version into this one.
    changes: Vec<Bytes>,
}

impl Snapshot {
    /// Returns the next version, or this one if nothing has changed.
    pub fn advance(self: &Arc<Self>, items: Items) -> Arc<Self> {
        let changes = difference(&self.items, &items);
        if changes.is_empty() {
            return Arc::clone(self);
        }
        Arc::new(Self {
            sequence: self.sequence + 1,
            items,
            changes,
        })
    }
}

fn difference(old: &Items, new: &Items) -> Vec<Bytes> {
    let mut lines = Vec::new();
    let mut kept = 0;
    for (key, line) in new {
        let known = old.get(key);
        kept += usize::from(known.is_some());
        if !known.is_some_and(|known| known.as_ptr() == line.as_ptr() || known == line) {
            lines.push(line.clone());
        }
    }
    if kept < old.len() {
        let removed = old.keys().filter(|key| !new.contains_key(*key));
        lines.extend(removed.map(|key| line(&Message::Remove(key.to_string()))));
    }
    lines
}

/// Returns the lines for one node. A slow reader skips versions, so nothing queues up. Ends when the sender
/// is dropped.
pub fn feed(resolutions: Resolutions) -> impl Stream<Item = Bytes> + Send {
    let batches = stream::unfold((resolutions, None), |(mut resolutions, sent)| async move {
        let (mut lines, sent) = next_batch(&mut resolutions, sent).await?;
        lines.push(line(&Message::Commit));
        Some((stream::iter(lines), (resolutions, Some(sent))))
    });
    batches.flatten()
}

async fn next_batch(
    resolutions: &mut Resolutions,
    sent: Option<Arc<Snapshot>>,
) -> Option<(Vec<Bytes>, Arc<Snapshot>)> {
    let is_new = |snapshot: &Arc<Snapshot>| sent.as_ref().is_none_or(|sent| !Arc::ptr_eq(sent, snapshot));
    let changed =
        resolutions.wait_for(|current| current.as_ref().is_some_and(|current| is_new(&current.snapshot)));
    let Ok(current) = tokio::time::timeout(KEEP_ALIVE, changed).await else {
        return Some((Vec::new(), sent?));
    };
    let new = Arc::clone(&current.ok()?.as_ref()?.snapshot);
    let lines = match sent {
        Some(sent) if sent.sequence + 1 == new.sequence => new.changes.clone(),
        sent => difference(&sent.unwrap_or_default().items, &new.items),
    };
    Some((lines, new))
}

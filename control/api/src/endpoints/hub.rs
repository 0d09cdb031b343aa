//! The task that owns the endpoint index. The task starts with the first subscription. If it falls behind the
//! store's history or panics, it logs that and ends, and so do all streams. The nodes then open their streams
//! again, which starts a new task.

use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use parking_lot::Mutex;
use skiff_protocol::endpoints::Subscription;
use skiff_store::{Entry, key::prefix};
use tokio::{
    sync::{mpsc, oneshot},
    task::coop::consume_budget,
};
use tokio_util::sync::CancellationToken;

use super::index::{Inbox, Index, StreamId};
use crate::storage::Storage;

/// The endpoint service. Sends commands to the task that maintains the endpoint index.
pub(crate) struct Hub {
    pub(super) storage: Storage,
    stop: CancellationToken,
    commands: Mutex<Option<Commands>>,
}

/// The channel to the task. It can be unbounded, because each open request has one command at most.
type Commands = mpsc::UnboundedSender<Command>;

enum Command {
    Join(String, Subscription, oneshot::Sender<Subscriber>),
    Leave(StreamId),
}

/// One stream's place in the index, until it is dropped.
pub(super) struct Subscriber {
    pub inbox: Inbox,
    hub: Commands,
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let _ = self.hub.send(Command::Leave(self.inbox.id));
    }
}

impl Hub {
    pub(crate) fn new(storage: Storage, stop: CancellationToken) -> Self {
        Self {
            storage,
            stop,
            commands: Mutex::default(),
        }
    }

    /// Adds a stream, whose first batch reflects everything that the store had applied at the call. Returns
    /// `None` if the task ends meanwhile.
    #[expect(
        clippy::disallowed_methods,
        reason = "the hub logs its end, and starts again on demand"
    )]
    pub(super) async fn subscribe(&self, node: &str, subscription: Subscription) -> Option<Subscriber> {
        let start = || {
            let (sender, commands) = mpsc::unbounded_channel();
            let task = log_end(run(self.storage.clone(), sender.clone(), commands));
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(task));
            sender
        };
        let (reply, subscriber) = oneshot::channel();
        {
            let mut hub = self.commands.lock();
            hub.take_if(|hub| hub.is_closed());
            hub.get_or_insert_with(start)
                .send(Command::Join(node.to_owned(), subscription, reply))
                .ok()?;
        }
        subscriber.await.ok()
    }
}

/// Runs the hub's task and logs why it ended. A panic does not end the server, because the task reads what
/// tenants write.
async fn log_end(task: impl Future<Output = Result<(), skiff_store::Error>>) {
    match AssertUnwindSafe(task).catch_unwind().await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            tracing::warn!(%error, "the endpoint index stopped; nodes open their streams again")
        }
        Err(_) => tracing::error!("the endpoint index panicked; nodes open their streams again"),
    }
}

async fn run(
    storage: Storage,
    hub: Commands,
    mut commands: mpsc::UnboundedReceiver<Command>,
) -> Result<(), skiff_store::Error> {
    let prefix = prefix("discovery.k8s.io", "endpointslices", None);
    let page = storage.scan(prefix.clone())?;
    let mut watch = storage.store().watch(&prefix, page.revision)?;
    // An unreadable slice leaves the index, as it leaves a watch. The codec reports it.
    let json = |entry: &Entry| storage.codec().plain(entry, entry.mod_revision).ok();
    let mut index = Index::default();
    for entry in page.entries {
        index.set(&entry.key, json(&entry));
        consume_budget().await;
    }
    loop {
        let command = tokio::select! {
            command = commands.recv() => command,
            changed = watch.changed() => changed.map(|()| None)?,
        };
        let now = storage.store().revision();
        while watch.progress() < now {
            for event in watch.read(usize::MAX)? {
                let slice = if event.deleted { None } else { json(&event.entry) };
                index.set(&event.entry.key, slice);
                consume_budget().await;
            }
        }
        match command {
            Some(Command::Join(node, subscription, reply)) if !reply.is_closed() => {
                let _ = reply.send(Subscriber {
                    inbox: index.join(&node, &subscription),
                    hub: hub.clone(),
                });
            }
            Some(Command::Leave(id)) => index.leave(id),
            _ => {}
        }
    }
}

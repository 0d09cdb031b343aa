//! Moves, clones, replicates and backs up the volumes of a node.
//!
//! `skiff-volume-plan` decides, and this crate acts. The main path is in `worker.rs`, which runs one task for
//! each volume of which this node is a member. A worker changes the disk (`disk.rs`), runs the owner's jobs
//! (`jobs.rs`) and writes the node's report. Data leaves through `send.rs` and arrives through `receive.rs`.
//! `export/` sends a volume's archive to a command.
//! `inspection.rs` asks the repositories for backups, and `inventory.rs` finds the volumes about which the
//! node has something to report without being a member. The crate's terms:
//! - A *member* is a node that a volume's placement names, and the *owner* is the member that stores the
//!   volume.
//! - An *offer* is the owner's request to send data, and a *reception* is the other node's side of that
//!   transfer.
//! - A *checkpoint* is a local copy of a volume at one instant, which a standby copy or a backup is made
//!   from.

mod checkpoint;
mod context;
mod disk;
mod earlier_releases;
mod error;
mod export;
mod inspection;
mod inventory;
mod jobs;
mod offer;
mod receive;
mod results;
mod schedule;
mod send;
mod slots;
mod stream;
mod worker;

use std::{collections::BTreeSet, sync::Arc};

use futures::StreamExt as _;
use kube::{
    ResourceExt as _,
    runtime::watcher::{self, Event},
};
pub use skiff_mirror::Floor;
use skiff_node_client::NodeContext;
use skiff_pod::Pods;
use skiff_protocol::volume::{
    MEMBER_PREFIX,
    export::{SOCKET, SUBJECT},
};
use skiff_streaming::transfer::Handler;
use skiff_tasks::Tasks;
use skiff_volume::Volumes;
use tokio::sync::watch;

use self::context::Context;

/// Serves other nodes' offers and the requests for exports, and watches this node's volumes once one of them
/// is moved or copied. Copies leave more free space than `floor` returns.
pub fn start(
    node: Arc<NodeContext>,
    volumes: Volumes,
    pods: Pods,
    floor: impl Fn() -> Floor + Send + Sync + 'static,
    tasks: &Tasks,
) {
    let socket = pods.config().dirs.run.join(SOCKET);
    let context = Arc::new(Context::new(node, volumes, pods, Box::new(floor)));
    let receiver: Arc<dyn Handler> = Arc::new(receive::Receiver(Arc::clone(&context)));
    context
        .node
        .transfers
        .register(offer::SUBJECT, Arc::downgrade(&receiver));
    let exports: Arc<dyn Handler> = Arc::new(export::serve::Exports(Arc::clone(&context)));
    context.node.transfers.register(SUBJECT, Arc::downgrade(&exports));
    tasks.spawn_until_stop(export::serve::listen(Arc::clone(&context), socket));
    tasks.spawn_essential("volume inventory", inventory::maintain(Arc::clone(&context)));
    tasks.spawn_essential("replication", async move {
        let _handlers = (receiver, exports);
        context.volumes.has_placement().cancelled().await;
        follow(context).await;
    });
}

/// Wakes a volume's worker at each change of its object.
async fn follow(context: Arc<Context>) {
    let config = watcher::Config::default().labels(&format!("{MEMBER_PREFIX}{}", context.node.name));
    let mut events = skiff_node_client::retry::watch(context.api(), config);
    let mut unlisted = BTreeSet::new();
    while let Some(event) = events.next().await {
        let mut workers = context.workers.lock();
        let leave = |name: &String| {
            if let Some(worker) = workers.get(name) {
                worker.send_replace(false);
            }
        };
        match event {
            Event::Init => unlisted = workers.keys().cloned().collect(),
            Event::InitDone => {
                unlisted.iter().for_each(leave);
                context.volumes.inventory_wanted().notify_one();
            }
            Event::Delete(volume) => {
                leave(&volume.name_any());
                context.volumes.inventory_wanted().notify_one();
            }
            Event::InitApply(volume) | Event::Apply(volume) => {
                unlisted.remove(&volume.name_any());
                let worker = workers.entry(volume.name_any()).or_insert_with_key(|name| {
                    context.volumes.inventory_wanted().notify_one();
                    let (sender, is_member) = watch::channel(true);
                    tokio::spawn(worker::run(Arc::clone(&context), name.clone(), is_member));
                    sender
                });
                worker.send_replace(true);
            }
        }
    }
}

//! Asks for a backend on behalf of held clients.

use std::{collections::HashMap, net::SocketAddr, time::Duration};

use skiff_support::Backoff;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;

use super::{Gate, HoldError};
use crate::succession;

const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_REPEAT: Duration = Duration::from_millis(50);
/// The delay before a denied client's next demand, which limits the load that the client puts on the servers.
const DELAY_AFTER_DENIAL: Duration = Duration::from_millis(250);

/// A request to wake a Service. It is repeated while its clients wait, also if it is dropped without an
/// answer.
#[derive(Debug)]
pub struct Demand {
    /// `namespace/name`.
    pub service: String,
    /// The Service's port.
    pub port: u16,
    /// The client that a [`Dialer`](crate::Dialer) would see, or `None` if NetworkPolicies do not apply. The
    /// port of a real client is left out.
    pub client: Option<SocketAddr>,
    pub(super) reply: oneshot::Sender<WakeReply>,
}

/// The answer to a [`Demand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeReply {
    /// A backend may come.
    Hold,
    /// The client may not wake the Service.
    Denied,
    /// No backend will come.
    Unavailable,
}

impl Demand {
    /// Applies the reply to the clients that still wait.
    pub fn answer(self, decision: WakeReply) {
        let _ = self.reply.send(decision);
    }
}

/// The port and the client of a demand.
pub(super) type Key = (u16, Option<SocketAddr>);

/// The receiver of the error with which a reply ends a hold.
pub(super) type Refusal = watch::Receiver<Option<HoldError>>;

struct DemandTask {
    refusal: watch::Sender<Option<HoldError>>,
    _task: AbortOnDropHandle<()>,
}

/// The tasks that repeat a Service's demands: one per distinct demand, shared by all clients with that
/// demand.
#[derive(Default)]
pub(super) struct DemandTasks(HashMap<Key, DemandTask>);

impl DemandTasks {
    pub fn join(&mut self, gate: &Gate, key: Key, was_denied: bool) -> Refusal {
        if let Some(task) = self.0.get(&key).filter(|task| task.refusal.borrow().is_none()) {
            return task.refusal.subscribe();
        }
        let (refusal, joined) = watch::channel(None);
        let asking = ask(gate.gates.demands.clone(), gate.service.clone(), key);
        let sender = refusal.clone();
        let _task = AbortOnDropHandle::new(succession::runtime().spawn(async move {
            if was_denied {
                sleep(DELAY_AFTER_DENIAL).await;
            }
            sender.send_replace(Some(asking.await));
        }));
        self.0.insert(key, DemandTask { refusal, _task });
        joined
    }

    pub fn leave(&mut self, key: Key, joined: Refusal) {
        drop(joined);
        if self.0.get(&key).is_some_and(|task| task.refusal.is_closed()) {
            self.0.remove(&key);
        }
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
    }
}

/// Repeats a demand until it is refused.
async fn ask(demands: mpsc::Sender<Demand>, service: String, (port, client): Key) -> HoldError {
    let mut backoff = Backoff::new(FIRST_REPEAT, REPEAT_INTERVAL);
    loop {
        let (reply, decision) = oneshot::channel();
        let service = service.clone();
        let _ = demands
            .send(Demand {
                service,
                port,
                client,
                reply,
            })
            .await;
        match decision.await {
            Ok(WakeReply::Denied) => return HoldError::Denied,
            Ok(WakeReply::Unavailable) => return HoldError::Unavailable,
            // A server that does not know a new client pod yet answers `Hold` without waking.
            Ok(WakeReply::Hold) | Err(_) => sleep(backoff.next_delay()).await,
        }
    }
}

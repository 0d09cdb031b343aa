//! One client of a Service, from before its first dial to its end.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream},
    sync::Arc,
    time::Duration,
};

use skiff_socket::budget::Holder;
use tokio::{
    sync::{OwnedSemaphorePermit, watch},
    time::{Instant, sleep, sleep_until, timeout_at},
};

use super::{
    Gate, MAX_PER_SERVICE,
    demand::{Key, Refusal},
    pace::WINDOW,
};
use crate::{
    Fetch,
    share::Share,
    succession::{self, Phase},
};

/// The client that a [`Dialer`](crate::Dialer) sees for [`Via::OwnRoute`]. No real client has port 0.
pub const INGRESS_CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// The client that a [`Dialer`](crate::Dialer) sees for [`Via::ForeignAuth`].
pub const AUTH_CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2)), 0);
/// The client that a [`Dialer`](crate::Dialer) sees for [`Via::ForeignRoute`].
pub const FOREIGN_CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

/// Bounds of the pause between dials, which is an eighth of the time for which the client has tried these
/// backends.
const MIN_PAUSE: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// The last part of a hold, in which a client does not wait for its turn.
const UNPACED: Duration = Duration::from_secs(2);

/// How long the policies and routes of a node may lag behind a new pod.
const POLICY_LAG: Duration = Duration::from_secs(2);

/// The path by which a client arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    /// A cluster IP.
    ClusterAddress,
    /// A node port or an external address.
    HostAddress,
    /// A route that the backend's namespace has written or granted.
    OwnRoute,
    /// A route of another namespace.
    ForeignRoute,
    /// The authentication of a route of another namespace.
    ForeignAuth,
}

impl Via {
    /// Returns the client that stands for all clients of a route, or `None` if this path keeps their
    /// addresses.
    pub fn route_client(self) -> Option<SocketAddr> {
        match self {
            Self::ClusterAddress | Self::HostAddress => None,
            Self::OwnRoute => Some(INGRESS_CLIENT),
            Self::ForeignRoute => Some(FOREIGN_CLIENT),
            Self::ForeignAuth => Some(AUTH_CLIENT),
        }
    }
}

/// The step after a wait.
#[derive(Debug)]
pub enum Next {
    /// Pick and dial again.
    Retry,
    /// Use this non-blocking socket, which leads to a backend through the successor of this process.
    Successor(TcpStream),
}

/// The reason why a client gets no backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HoldError {
    /// The Service has no settings, they exclude the client, or its endpoints did not arrive.
    #[error("the Service does not hold this client")]
    NotHeld,
    /// See [`WakeReply::Denied`](super::WakeReply::Denied).
    #[error("the client may not wake the Service")]
    Denied,
    /// See [`WakeReply::Unavailable`](super::WakeReply::Unavailable).
    #[error("the Service cannot wake")]
    Unavailable,
    /// A limit on held clients is reached.
    #[error("too many clients wait for a backend")]
    Full,
    /// The timeout has passed.
    #[error("no backend accepted in time")]
    TimedOut,
}

/// One client of a Service. It keeps the Service from being idle until it is dropped.
pub struct ActivityGuard {
    pub(super) gate: Arc<Gate>,
    pub(super) port: u16,
    pub(super) client: IpAddr,
    pub(crate) via: Via,
    is_excluded: bool,
    is_counted: bool,
    /// Whether the Service had settings when the client arrived.
    may_sleep: bool,
    /// The request for the Service's endpoints, until the node has them.
    fetch: Option<Arc<Fetch>>,
    hold: Option<Box<ParkedClient>>,
}

struct ParkedClient {
    begun: Instant,
    deadline: Instant,
    retry: watch::Receiver<()>,
    turn: Option<OwnedSemaphorePermit>,
    refusal: Refusal,
    slot: Slot,
}

enum Slot {
    Open { _shares: [Share; 2] },
    HalfClosed { _share: Share },
}

impl Gate {
    /// Counts a client of a Service port. Call it after the access rules, and before picking a backend.
    pub fn enter(self: &Arc<Self>, port: u16, client: IpAddr, via: Via) -> ActivityGuard {
        let client = client.to_canonical();
        let mut state = self.state.lock();
        let mut excluded = state.settings.iter().flat_map(|settings| &settings.excluded);
        let is_excluded = excluded.any(|range| range.contains(&client));
        let is_counted = !is_excluded && !state.was_denied(port, client);
        state.open += usize::from(is_counted);
        ActivityGuard {
            gate: Arc::clone(self),
            port,
            client,
            via,
            is_excluded,
            is_counted,
            may_sleep: state.settings.is_some(),
            fetch: state.fetch(),
            hold: None,
        }
    }
}

impl ActivityGuard {
    /// Holds the client until another dial is worthwhile. `has_backends` says that there were backends, and
    /// all refused. Cancel-safe.
    ///
    /// # Errors
    /// The client is to be refused.
    pub async fn wait(&mut self, has_backends: bool) -> Result<Next, HoldError> {
        self.pause(has_backends).await?;
        if !self.is_superseded() {
            return Ok(Next::Retry);
        }
        let connected = self.connect_to_successor().await;
        connected.map(Next::Successor).map_err(|_| HoldError::Unavailable)
    }

    /// Waits like [`Self::wait`], but leaves a [superseded](Self::is_superseded) client to the caller.
    pub(crate) async fn pause(&mut self, has_backends: bool) -> Result<(), HoldError> {
        if let Some(fetch) = &self.fetch {
            if fetch.wait().await {
                self.fetch = None;
            } else if !self.is_superseded() {
                return Err(HoldError::NotHeld);
            }
            return Ok(());
        }
        let Some(hold) = &mut self.hold else {
            // The caller dials once more, because the backends may have changed before the hold could notice.
            return self.begin_hold();
        };
        let pause = {
            let state = self.gate.state.lock();
            let backoff = (state.backends_changed.max(hold.begun).elapsed() / 8).clamp(MIN_PAUSE, MAX_PAUSE);
            // A crowd dials no more often than one client, and the first success releases the others.
            backoff.max(MIN_PAUSE * self.gate.retry.receiver_count() as u32)
        };
        hold.turn = None;
        let released = async {
            tokio::select! {
                // The change stays marked as unseen until the turn has come, in case the wait is cancelled.
                _ = hold.retry.changed() => hold.retry.mark_changed(),
                () = sleep(pause), if has_backends => {}
            }
            if self.gate.retry.receiver_count() > WINDOW {
                let turn = timeout_at(hold.deadline - UNPACED, self.gate.pacer.turn());
                hold.turn = turn.await.ok().flatten();
            }
            hold.retry.mark_unchanged();
        };
        let error = tokio::select! {
            biased;
            Ok(refusal) = hold.refusal.wait_for(Option::is_some) => refusal.unwrap_or(HoldError::Unavailable),
            () = sleep_until(hold.deadline) => HoldError::TimedOut,
            () = succession::reached(Phase::Draining) => return Ok(()),
            () = released => return Ok(()),
        };
        match error {
            HoldError::Denied => self.deny(),
            HoldError::TimedOut => self.end_hold("timeout"),
            _ => self.end_hold("unavailable"),
        }
        Err(error)
    }

    fn begin_hold(&mut self) -> Result<(), HoldError> {
        let Gate {
            service,
            gates,
            state,
            retry,
            ..
        } = &*self.gate;
        let mut state = state.lock();
        let deadline = match &state.settings {
            Some(settings) if !self.is_excluded => Instant::now() + settings.timeout,
            _ => return Err(HoldError::NotHeld),
        };
        let shares = gates
            .clients
            .take_for(self.holder())
            .zip(gates.namespaces.take_for(Holder::namespace_of(service)));
        let shares = match shares {
            Some(shares) if state.held < MAX_PER_SERVICE => shares,
            _ => {
                *state.outcomes.entry("full").or_default() += 1;
                return Err(HoldError::Full);
            }
        };
        state.held += 1;
        self.may_sleep = true;
        self.hold = Some(Box::new(ParkedClient {
            begun: Instant::now(),
            deadline,
            retry: retry.subscribe(),
            turn: None,
            refusal: state
                .demand_tasks
                .join(&self.gate, self.demand(), !self.is_counted),
            slot: Slot::Open {
                _shares: shares.into(),
            },
        }));
        Ok(())
    }

    pub(super) fn end_hold(&mut self, outcome: &'static str) {
        let Some(hold) = self.hold.take() else { return };
        let mut state = self.gate.state.lock();
        state.held -= usize::from(matches!(hold.slot, Slot::Open { .. }));
        state.demand_tasks.leave(self.demand(), hold.refusal);
        *state.outcomes.entry(outcome).or_default() += 1;
    }

    /// Moves a held client that has sent its FIN to separate slots. The client has probably left, but may
    /// have half-closed, and only sending it data would tell.
    pub(crate) fn half_closed(&mut self) -> Result<(), HoldError> {
        let holder = self.holder();
        if let Some(hold) = &mut self.hold
            && matches!(hold.slot, Slot::Open { .. })
        {
            let _share = self
                .gate
                .gates
                .half_closed
                .take_for(holder)
                .ok_or(HoldError::Full)?;
            hold.slot = Slot::HalfClosed { _share };
            self.gate.state.lock().held -= 1;
        }
        Ok(())
    }

    /// Records that a backend has accepted the client.
    pub fn connected(&mut self) {
        if !self.is_excluded && !self.is_counted {
            self.is_counted = true;
            self.gate.state.lock().open += 1;
        }
        if self.is_held() {
            self.end_hold("served");
            self.gate.retry.send_replace(());
        }
    }

    /// Records that policies deny the client every backend. Returns whether to wait nevertheless, because a
    /// node may not know a new client or backend yet. The reply ends the wait of a client that is really
    /// denied.
    pub fn outlasts_denial(&mut self) -> bool {
        let is_recent = |hold: &ParkedClient| {
            self.gate.state.lock().backends_changed.max(hold.begun).elapsed() < POLICY_LAG
        };
        let waits = self.may_sleep && self.hold.as_deref().map_or(self.is_counted, is_recent);
        if self.may_sleep && !waits {
            self.deny();
        }
        waits
    }

    fn deny(&mut self) {
        self.end_hold("denied");
        let mut state = self.gate.state.lock();
        state.open -= usize::from(std::mem::take(&mut self.is_counted));
        state.deny(self.port, self.client);
    }

    /// Whether the client has begun to wait, and has no backend yet.
    pub fn is_held(&self) -> bool {
        self.hold.is_some()
    }

    pub(crate) fn may_be_held(&self) -> bool {
        self.fetch.is_some() || (self.may_sleep && !self.is_excluded)
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.hold
            .as_ref()
            .is_some_and(|hold| hold.deadline <= Instant::now())
    }

    /// Whether the client must [wait](Self::wait) without dialling.
    pub fn must_wait(&self) -> bool {
        self.fetch.is_some() || self.is_superseded()
    }

    /// Whether a successor serves, and may have withdrawn or received the backends.
    pub(crate) fn is_superseded(&self) -> bool {
        self.may_be_held() && succession::phase() == Phase::Draining
    }

    fn holder(&self) -> Holder {
        match self.via {
            Via::ClusterAddress => Holder::pod(self.client),
            _ => Holder::outside(self.client),
        }
    }

    fn demand(&self) -> Key {
        // Clients on the node always reach its pods.
        let direct = (!self.client.is_loopback()).then_some(SocketAddr::new(self.client, 0));
        (self.port, self.via.route_client().or(direct))
    }
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        self.end_hold("left");
        if self.is_counted {
            let mut state = self.gate.state.lock();
            state.open -= 1;
            if state.settings.is_some() {
                state.last_used = Instant::now();
            }
        }
    }
}

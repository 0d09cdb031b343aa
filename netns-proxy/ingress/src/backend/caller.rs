//! Counts a request as activity of its Service, and holds it while a Service that may sleep has no backend
//! that accepts.
//!
//! A request is held after its access rules, with its body unread. It counts as activity until its response
//! or upgraded connection ends. Idle and pooled connections do not count.
//!
//! | case | result |
//! | --- | --- |
//! | a monitor, or a request that a policy denies | wakes nothing; 503, or 500 for an `auth-url` |
//! | the workload cannot start, or too many clients are held | 503, without the cause |
//! | the wake timeout or a route's `timeouts.request` passes | 504 |
//! | `timeouts.backendRequest`, connect and read timeouts | start after the hold |
//! | a route's `retry` | does not repeat a failed wake |
//! | weighted backends and canaries | only the chosen Service wakes; a sleeping canary keeps its share |
//! | an `auth-url` Service | wakes for any client that passes the address rules and rate limits |
//! | a mirror | wakes and counts, but the request does not wait for it |
//! | TCP and TLS routes | are held too, and reset on failure; monitors match by source only |

use std::{io, net::IpAddr};

use http::{HeaderMap, HeaderValue, header::USER_AGENT};
use skiff_netns_proxy::hold::{ActivityGuard, HoldError, Next};
use tokio::net::TcpStream;

use super::Group;
use crate::refusal::Refusal;

/// A request or stream that has passed the access rules. It keeps its Service awake until it is dropped.
#[derive(Default)]
pub(crate) struct Caller {
    /// `None` for a monitor's request, and for a group without a Service.
    activity: Option<ActivityGuard>,
    obstacle: Obstacle,
}

/// The cause of the last failed connect.
#[derive(Clone, Copy, Default)]
enum Obstacle {
    /// No backend listens yet.
    #[default]
    Absent,
    /// The connection was denied by a NetworkPolicy.
    Denied,
    /// The backend accepted, but its TLS handshake failed.
    Handshake,
}

impl Caller {
    /// Starts counting a caller as activity. `request` has the path and headers by which a monitor is
    /// recognized.
    pub fn enter(group: &Group, client: IpAddr, request: Option<(&str, &HeaderMap)>) -> Self {
        let Some(service) = &*group.service.load() else {
            return Self::default();
        };
        if let (Some(monitors), Some((path, headers))) = (&service.monitors, request)
            && monitors.has_request(path, headers.get(USER_AGENT).map_or(&[], HeaderValue::as_bytes))
        {
            return Self::default();
        }
        Self {
            activity: Some(service.gate.enter(service.port, client, group.reach().into())),
            obstacle: Obstacle::Absent,
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.activity.as_ref().is_some_and(ActivityGuard::is_held)
    }

    /// Whether the backends are incomplete, or may have been withdrawn while this process drains.
    pub(super) fn must_wait(&self) -> bool {
        self.activity.as_ref().is_some_and(ActivityGuard::must_wait)
    }

    pub(super) fn connected(&mut self) {
        if let Some(activity) = &mut self.activity {
            activity.connected();
        }
    }

    pub(super) fn failed(&mut self, error: &io::Error, has_accepted: bool) {
        self.obstacle = match error.kind() {
            _ if has_accepted => Obstacle::Handshake,
            io::ErrorKind::PermissionDenied => Obstacle::Denied,
            _ => Obstacle::Absent,
        };
    }

    /// Waits until the backends are worth another try. In a drain, returns a connection through the successor
    /// process instead.
    ///
    /// # Errors
    /// Returns `refusal` if the caller must not be held.
    pub(super) async fn wait(
        &mut self,
        group: &Group,
        refusal: Refusal,
    ) -> Result<Option<TcpStream>, Refusal> {
        let has_backends = refusal != Refusal::NoBackends;
        let unheld = if !has_backends && group.may_sleep() {
            Refusal::Asleep
        } else {
            refusal
        };
        let activity = self.activity.as_mut().ok_or(unheld)?;
        let may_pass = match std::mem::take(&mut self.obstacle) {
            Obstacle::Absent => true,
            Obstacle::Denied => activity.outlasts_denial(),
            Obstacle::Handshake => false,
        };
        // A group that has been removed gets no more endpoints.
        if !may_pass || refusal == Refusal::Overloaded || group.service.load().is_none() {
            return Err(refusal);
        }
        match activity.wait(has_backends).await {
            Ok(Next::Retry) => Ok(None),
            Ok(Next::Successor(socket)) => TcpStream::from_std(socket)
                .map(Some)
                .map_err(|_| Refusal::Overloaded),
            Err(HoldError::NotHeld | HoldError::Denied) => Err(unheld),
            Err(HoldError::Unavailable) => Err(Refusal::WakeFailed),
            Err(HoldError::Full) => Err(Refusal::Overloaded),
            Err(HoldError::TimedOut) => Err(Refusal::WakeTimeout),
        }
    }
}

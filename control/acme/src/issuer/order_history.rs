//! The stored record of one namespace's orders, and the rules for when it may order. No I/O.
//!
//! Limits rest on this record alone, because a tenant can forge or delete everything in its own namespace.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{
    certificate::{Hosts, Leaf},
    objects::digest,
    plan::{Request, Requests},
};

pub const ORDERS_PER_HOUR: usize = 10;
const HOUR: Duration = Duration::from_hours(1);
const WEEK: Duration = Duration::from_hours(7 * 24);
/// The delay after the first failure. It quadruples with each failure, which makes four attempts in the first
/// hour.
const FIRST_DELAY: Duration = Duration::from_mins(1);
const MAX_DELAY: Duration = Duration::from_hours(12);
/// An order that makes no progress is replaced after this time.
const ORDER_LIFETIME: Duration = Duration::from_hours(24);
/// A namespace keeps its hosts through a fault or a recreated object for this long.
const HOLD_TIME: Duration = Duration::from_hours(24);
const MAX_MESSAGE_BYTES: usize = 600;

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OrderHistory {
    /// The attempts of the last hour, oldest first.
    attempts: Vec<Timestamp>,
    /// The new certificates of the last week, oldest first.
    certificates: Vec<Timestamp>,
    secrets: BTreeMap<String, Entry>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Entry {
    /// The hosts that the CA has certified. A host that is no longer requested has the time at which that
    /// began.
    held: BTreeMap<String, Option<Timestamp>>,
    renew_at: Option<Timestamp>,
    pub order: Option<PendingOrder>,
    pub failure: Option<Failure>,
    /// The certificate that the last reconcile found in the Secret, if the controller is to renew it.
    served: Option<Validity>,
}

/// The times of a certificate that the controller is to renew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Validity {
    /// The time at which the renewal is due.
    pub renew_at: Timestamp,
    /// The end of the certificate.
    pub not_after: Timestamp,
}

#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PendingOrder {
    pub url: String,
    /// The private key in PEM.
    pub key: String,
    goal: String,
    placed: Timestamp,
    /// Whether the order's certificate has yet to be counted against the weekly limit.
    is_chargeable: bool,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    pub message: String,
    pub retry_at: Timestamp,
    count: u32,
    goal: String,
    retry: String,
}

/// The certificate that a Secret should hold.
pub struct Goal<'a> {
    pub secret: &'a str,
    pub request: &'a Request,
    /// The permitted hosts of the request.
    pub hosts: Hosts,
    /// A digest of the hosts and the CA's directory.
    id: String,
}

#[derive(Debug, PartialEq)]
pub enum Step {
    /// The certificate needs no renewal until this time.
    Keep(Timestamp),
    BackOff(Failure),
    HourlyLimit(Timestamp),
    WeeklyLimit(Timestamp),
    /// Place an order, or go on with the pending one.
    Order,
}

impl Entry {
    fn is_renewal(&self, goal: &Goal<'_>, now: Timestamp) -> bool {
        goal.hosts.iter().all(|host| self.held.contains_key(host))
            && self.renew_at.is_some_and(|time| time <= now)
    }
}

impl OrderHistory {
    /// Removes the records that have expired or are no longer requested.
    pub fn prune(&mut self, requests: &Requests, now: Timestamp) {
        self.attempts.retain(|time| *time > now - HOUR);
        self.certificates.retain(|time| *time > now - WEEK);
        self.secrets.retain(|secret, entry| {
            let request = requests.by_secret.get(secret);
            entry.held.retain(|host, lapsed| {
                let since = lapsed.unwrap_or(now);
                *lapsed = request
                    .is_none_or(|request| !request.hosts.contains(host))
                    .then_some(since);
                since > now - HOLD_TIME
            });
            entry.order.take_if(|order| order.placed < now - ORDER_LIFETIME);
            if request.is_none() {
                entry.served = None;
            }
            request.is_some()
                || !entry.held.is_empty()
                || entry
                    .failure
                    .as_ref()
                    .is_some_and(|failure| failure.retry_at > now)
        });
    }

    pub fn entry(&mut self, secret: &str) -> &mut Entry {
        self.secrets.entry(secret.to_owned()).or_default()
    }

    /// Returns the goal of a request. A namespace keeps a contested host that it held before, so a newcomer
    /// cannot stop renewals.
    pub fn goal<'a>(&self, directory: &str, secret: &'a str, request: &'a Request) -> Goal<'a> {
        let is_held = |host: &String| self.secrets.values().any(|entry| entry.held.contains_key(host));
        let mut hosts = request.hosts.clone();
        hosts.retain(|host| !request.contested.contains_key(host) || is_held(host));
        let id = digest(serde_json::json!([directory, hosts]).to_string());
        Goal {
            secret,
            request,
            hosts,
            id,
        }
    }

    /// Decides what to do for a Secret that holds `leaf`. Counts the attempt if the result is
    /// [`Step::Order`].
    pub fn step(
        &mut self,
        goal: &Goal<'_>,
        leaf: Option<&Leaf>,
        weekly_limit: usize,
        now: Timestamp,
    ) -> Step {
        let entry = self.secrets.entry(goal.secret.to_owned()).or_default();
        entry.order.take_if(|order| order.goal != goal.id);
        if let Some(leaf) = leaf.filter(|leaf| leaf.hosts.is_superset(&goal.hosts)) {
            // A recorded time after the leaf's expiry, or beside a pending order, belongs to a certificate
            // that is not in the Secret.
            let recorded = entry
                .renew_at
                .filter(|time| *time < leaf.not_after && entry.order.is_none());
            let renew_at = leaf.renew_at.max(recorded.unwrap_or(leaf.renew_at));
            if now < renew_at {
                entry.order = None;
                return Step::Keep(renew_at);
            }
        }
        if let Some(failure) = &entry.failure
            && (&failure.goal, &failure.retry) == (&goal.id, &goal.request.retry)
            && now < failure.retry_at
        {
            return Step::BackOff(failure.clone());
        }
        let is_renewal = entry.is_renewal(goal, now);
        let is_chargeable = entry
            .order
            .as_ref()
            .map_or(!is_renewal, |order| order.is_chargeable);
        if is_chargeable && let Some(time) = full_until(&self.certificates, weekly_limit, WEEK) {
            return Step::WeeklyLimit(time);
        }
        if entry.failure.is_some() || (entry.order.is_none() && !is_renewal) {
            if let Some(time) = full_until(&self.attempts, ORDERS_PER_HOUR, HOUR) {
                return Step::HourlyLimit(time);
            }
            self.attempts.push(now);
        }
        Step::Order
    }

    /// Records the certificate in a Secret; `None` if it has none that the controller is to renew.
    pub fn record_served(&mut self, secret: &str, leaf: Option<&Leaf>) {
        if let Some(leaf) = leaf {
            let entry = self.entry(secret);
            let postponed = entry
                .renew_at
                .filter(|time| (leaf.renew_at..leaf.not_after).contains(time));
            entry.served = Some(Validity {
                renew_at: postponed.unwrap_or(leaf.renew_at),
                not_after: leaf.not_after,
            });
        } else if let Some(entry) = self.secrets.get_mut(secret) {
            entry.served = None;
        }
    }

    /// Returns the Secret whose certificate is due first.
    pub fn first_due(&self) -> Option<(&str, Validity)> {
        let served = self
            .secrets
            .iter()
            .filter_map(|(secret, entry)| Some((secret.as_str(), entry.served?)));
        served.min_by_key(|(_, validity)| validity.renew_at)
    }

    /// Whether an order for this Secret is under way.
    pub fn has_order(&self, secret: &str) -> bool {
        self.secrets
            .get(secret)
            .is_some_and(|entry| entry.order.is_some())
    }

    pub fn record_order(&mut self, goal: &Goal<'_>, url: &str, key: String, now: Timestamp) {
        let entry = self.entry(goal.secret);
        let is_chargeable = !entry.is_renewal(goal, now);
        entry.order = Some(PendingOrder {
            url: url.to_owned(),
            key,
            goal: goal.id.clone(),
            placed: now,
            is_chargeable,
        });
    }

    /// Records that the CA has issued a certificate, whether or not it reaches its Secret.
    pub fn record_certificate(&mut self, goal: &Goal<'_>, leaf: &Leaf, now: Timestamp) {
        let entry = self.entry(goal.secret);
        entry
            .held
            .extend(goal.hosts.iter().map(|host| (host.clone(), None)));
        // Renewal waits for at least half of the remaining lifetime, or a certificate that is dated far back
        // would be due at once.
        entry.renew_at = Some(leaf.renew_at.max(now + leaf.not_after.duration_since(now) / 2));
        if let Some(order) = &mut entry.order
            && order.is_chargeable
        {
            order.is_chargeable = false;
            self.certificates.push(now);
        }
    }

    pub fn record_failure(&mut self, goal: &Goal<'_>, message: &str, min_delay: Duration, now: Timestamp) {
        let failure = &mut self.entry(goal.secret).failure;
        let earlier = failure
            .take()
            .filter(|failure| failure.goal == goal.id)
            .map_or(0, |failure| failure.count);
        *failure = Some(Failure {
            message: message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)].to_owned(),
            retry_at: now
                + skiff_support::backoff::delay(FIRST_DELAY, MAX_DELAY, earlier.saturating_mul(2))
                    .max(min_delay),
            count: earlier.saturating_add(1),
            goal: goal.id.clone(),
            retry: goal.request.retry.clone(),
        });
    }
}

/// Returns the time at which a full rate limit window has room again, or `None` if it is not full.
fn full_until(times: &[Timestamp], limit: usize, window: Duration) -> Option<Timestamp> {
    times
        .get(times.len().checked_sub(limit)?)?
        .checked_add(window)
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Reference;

    const START: Timestamp = Timestamp::UNIX_EPOCH;

    fn request() -> Request {
        Request {
            hosts: ["shop.test".to_owned()].into(),
            ..Request::default()
        }
    }

    /// Returns a history with one certificate, which is due after two hours.
    fn issued(request: &Request) -> (OrderHistory, Goal<'_>, Leaf) {
        let mut history = OrderHistory::default();
        let goal = history.goal("ca", "tls", request);
        let leaf = Leaf {
            hosts: goal.hosts.clone(),
            public_key: Vec::new(),
            renew_at: START + 2 * HOUR,
            not_after: START + 3 * HOUR,
        };
        history.record_order(&goal, "url", String::new(), START);
        history.record_certificate(&goal, &leaf, START);
        assert_eq!(
            history.step(&goal, Some(&leaf), 1, START),
            Step::Keep(leaf.renew_at)
        );
        (history, goal, leaf)
    }

    #[test]
    fn a_certificate_is_due_only_while_it_is_requested_and_in_its_secret() {
        let request = request();
        let (mut history, _, leaf) = issued(&request);
        let due = |history: &OrderHistory| {
            history
                .first_due()
                .map(|(secret, it)| (secret.to_owned(), it.renew_at))
        };
        history.record_served("tls", Some(&leaf));
        assert_eq!(due(&history), Some(("tls".into(), leaf.renew_at)));
        let older = Leaf {
            renew_at: START,
            ..leaf
        };
        history.record_served("older", Some(&older));
        assert_eq!(due(&history), Some(("older".into(), START)));
        history.record_served("older", None);
        assert_eq!(due(&history).unwrap().0, "tls");
        history.prune(&Requests::default(), START);
        assert_eq!(due(&history), None);
    }

    #[test]
    fn failures_back_off_across_leaders_and_recreated_objects() {
        let mut history = OrderHistory::default();
        let request = request();
        let mut now = START;
        let goal = history.goal("ca", "tls", &request);
        for minutes in [1, 4, 16, 64, 256, 720, 720] {
            assert_eq!(history.step(&goal, None, 1, now), Step::Order);
            history.record_failure(&goal, &"€".repeat(1000), Duration::ZERO, now);
            history.prune(&Requests::default(), now);
            history = serde_json::from_value(serde_json::json!(history)).unwrap();
            let step = history.step(&goal, None, 1, now);
            now += Duration::from_mins(minutes);
            assert!(matches!(step, Step::BackOff(failure) if failure.retry_at == now));
        }
    }

    #[test]
    fn manual_retries_end_at_the_hourly_limit() {
        let mut history = OrderHistory::default();
        let mut request = request();
        for attempt in 0..=ORDERS_PER_HOUR {
            request.retry = attempt.to_string();
            let goal = history.goal("ca", "tls", &request);
            let expected = if attempt < ORDERS_PER_HOUR {
                Step::Order
            } else {
                Step::HourlyLimit(START + HOUR)
            };
            assert_eq!(history.step(&goal, None, 1, START), expected);
            history.record_failure(&goal, "", Duration::ZERO, START);
        }
    }

    #[test]
    fn only_a_real_renewal_passes_the_weekly_limit() {
        let request = request();
        let (mut history, goal, leaf) = issued(&request);
        let forged = Leaf {
            hosts: goal.hosts.clone(),
            public_key: Vec::new(),
            renew_at: START,
            not_after: START,
        };
        for leaf in [None, Some(&forged)] {
            assert_eq!(
                history.step(&goal, leaf, 1, START + HOUR),
                Step::WeeklyLimit(START + WEEK)
            );
        }
        assert_eq!(history.step(&goal, Some(&leaf), 1, leaf.renew_at), Step::Order);
    }

    #[test]
    fn a_contested_host_stays_with_its_holder_until_it_lets_go() {
        let request = request();
        let (mut history, goal, leaf) = issued(&request);
        history.prune(&Requests::default(), START);
        let contested = Request {
            contested: [("shop.test".to_owned(), Reference::default())].into(),
            ..request.clone()
        };
        assert_eq!(history.goal("ca", "tls", &contested).hosts, request.hosts);
        history.prune(&Requests::default(), START + HOLD_TIME);
        // A certificate in the Secret, which may be forged, does not restore the hold on the host.
        history.step(&goal, Some(&leaf), 1, START);
        assert!(history.goal("ca", "tls", &contested).hosts.is_empty());
    }
}

//! Brings the Secrets of one namespace in line with the plan, with one order per reconcile.

pub mod challenges;
mod events;
pub mod order_history;

use std::{panic::AssertUnwindSafe, slice, sync::Arc, time::Duration};

use futures::FutureExt as _;
use jiff::Timestamp;
use rcgen::KeyPair;
use serde_json::json;
use skiff_control_client::Api;
use skiff_formats::json::has;
use tokio::sync::{Mutex, watch};

use self::{
    events::Reason,
    order_history::{Goal, ORDERS_PER_HOUR, OrderHistory, Step},
};
use crate::{
    Settings,
    authority::{Transport, account, order},
    certificate::{self, Leaf},
    error::Error,
    objects::{SECRETS, State, core, find, secret_data, write_secret},
    plan::{Plan, Requests},
};

const ATTEMPT_TIMEOUT: Duration = Duration::from_mins(3);
/// The longest time between reconciles. A recheck notices a clock that has jumped, and repeats the events
/// that have expired.
const RECHECK_INTERVAL: Duration = Duration::from_mins(10);

pub struct Issuer {
    api: Arc<dyn Api>,
    settings: Arc<Settings>,
    plan: watch::Receiver<Plan>,
    /// Held while the account is opened, so that only one reconcile registers it.
    account: Mutex<()>,
}

impl Issuer {
    pub fn new(api: Arc<dyn Api>, settings: Arc<Settings>, plan: watch::Receiver<Plan>) -> Self {
        Self {
            api,
            settings,
            plan,
            account: Mutex::default(),
        }
    }

    /// Reconciles a namespace, and returns the time until its next reconcile. May be cancelled at any point.
    pub async fn reconcile(&self, namespace: &str) -> Result<Option<Duration>, Error> {
        let api = &*self.api;
        let mut delay = None;
        let object = find(api, core("namespaces"), "", namespace).await?;
        if let Some(object) = object.filter(|object| !has(object, "metadata.deletionTimestamp")) {
            let owner = json!({"apiVersion": "v1", "kind": "Namespace", "name": namespace, "uid": object["metadata"]["uid"]});
            let history = State::load(api, &format!(".{namespace}"), &[owner]).await?;
            let mut reconciler = Reconciler {
                issuer: self,
                api,
                namespace,
                history,
            };
            let requests = self.requests(namespace);
            let next = reconciler.run(&requests).await?;
            reconciler.history.save(api).await?;
            if requests != Requests::default() {
                delay = Some(
                    next.duration_since(Timestamp::now())
                        .try_into()
                        .unwrap_or_default(),
                );
            }
        }
        challenges::withdraw(api, namespace).await?;
        Ok(delay)
    }

    fn requests(&self, namespace: &str) -> Requests {
        self.plan.borrow().get(namespace).cloned().unwrap_or_default()
    }
}

struct Reconciler<'a> {
    issuer: &'a Issuer,
    api: &'a dyn Api,
    namespace: &'a str,
    history: State<OrderHistory>,
}

impl Reconciler<'_> {
    /// Reconciles the Secrets up to the first that needs an order, and returns the time of the next
    /// reconcile.
    async fn run(&mut self, requests: &Requests) -> Result<Timestamp, Error> {
        let config = &self.issuer.settings.config;
        let now = Timestamp::now();
        self.history.value.prune(requests, now);
        for (subject, message) in &requests.refusals {
            events::record(
                self.api,
                slice::from_ref(subject),
                Reason::CertificateRefused,
                message,
            )
            .await;
        }
        // A pending order goes first: the CA may be validating it, and another order would replace its
        // answers.
        let mut requests = Vec::from_iter(&requests.by_secret);
        requests.sort_by_key(|(secret, _)| !self.history.value.has_order(secret));
        let mut next = now + RECHECK_INTERVAL;
        for (secret, request) in requests {
            let goal = self.history.value.goal(&config.directory, secret, request);
            let Some(step) = self.examine(&goal, now).await? else {
                continue;
            };
            let (time, reason, cause) = match step {
                Step::Order => {
                    self.attempt(&goal).await?;
                    return Ok(now);
                }
                Step::Keep(time) => {
                    next = next.min(time);
                    continue;
                }
                Step::BackOff(failure) => (failure.retry_at, Reason::OrderFailed, failure.message),
                Step::HourlyLimit(time) => (
                    time,
                    Reason::OrderDelayed,
                    format!("the namespace has used its {ORDERS_PER_HOUR} orders per hour"),
                ),
                Step::WeeklyLimit(time) => (
                    time,
                    Reason::OrderDelayed,
                    format!(
                        "the namespace has reached --acme-weekly-limit={}",
                        config.weekly_limit
                    ),
                ),
            };
            self.report(
                &goal,
                reason,
                &format!("Secret {secret:?}: {cause}; next attempt at {time:.0}"),
            )
            .await;
            next = next.min(time);
        }
        Ok(next)
    }

    /// Returns the next step for a Secret, or `None` if an object has to change first.
    async fn examine(&mut self, goal: &Goal<'_>, now: Timestamp) -> Result<Option<Step>, Error> {
        let config = &self.issuer.settings.config;
        if let Some((host, conflict)) = goal
            .request
            .contested
            .iter()
            .find(|(host, _)| !goal.hosts.contains(*host))
        {
            self.report(
                goal,
                Reason::CertificateRefused,
                &format!("no certificate for {host}: {conflict} uses it too"),
            )
            .await;
        }
        let secret = find(self.api, SECRETS, self.namespace, goal.secret).await?;
        let managed = secret.as_ref().filter(|secret| certificate::is_managed(secret));
        // A certificate of an earlier directory counts too, because it is served until an order succeeds.
        let served = managed.and_then(|secret| Leaf::parse(&secret_data(secret, "tls.crt")));
        self.history.value.record_served(goal.secret, served.as_ref());
        if secret.is_some() && managed.is_none() {
            let message = format!(
                "Secret {:?} was written by someone else; delete it or name another to get a certificate",
                goal.secret
            );
            self.report(goal, Reason::SecretNotManaged, &message).await;
            return Ok(None);
        }
        if goal.hosts.is_empty() || (secret.is_none() && !goal.request.is_reachable) {
            return Ok(None);
        }
        let leaf = secret.and_then(|secret| Leaf::from_secret(&secret, &config.directory));
        Ok(Some(self.history.value.step(
            goal,
            leaf.as_ref(),
            config.weekly_limit.into(),
            now,
        )))
    }

    /// Tries to get a certificate, and enters the outcome in the order history.
    #[tracing::instrument(name = "order", skip_all, fields(secret = goal.secret))]
    async fn attempt(&mut self, goal: &Goal<'_>) -> Result<(), Error> {
        self.history.save(self.api).await?;
        let transport = Transport::new(self.issuer.settings.client.clone());
        // instant-acme panics at a malformed URL in the directory.
        let issuing = AssertUnwindSafe(self.issue(goal, &transport)).catch_unwind();
        let result = match tokio::time::timeout(ATTEMPT_TIMEOUT, issuing).await {
            Ok(result) => result.unwrap_or(Err(Error::Protocol("sent a malformed response"))),
            Err(_) => Err(Error::Timeout),
        };
        let entry = self.history.value.entry(goal.secret);
        let Err(error) = result else {
            entry.order = None;
            entry.failure = None;
            return Ok(());
        };
        if error.ends_order() {
            entry.order = None;
        }
        let message = skiff_support::chain(&error);
        tracing::warn!(error = format!("{message:.600}"), "ACME order failed");
        self.history
            .value
            .record_failure(goal, &message, transport.retry_after(), Timestamp::now());
        self.history.save(self.api).await?;
        if error.is_unknown_account() {
            account::forget(self.api, &self.issuer.settings).await?;
        }
        Ok(())
    }

    async fn issue(&mut self, goal: &Goal<'_>, transport: &Transport) -> Result<(), Error> {
        let account = {
            let _exclusive = self.issuer.account.lock().await;
            account::open(self.api, &self.issuer.settings, transport).await?
        };
        let (mut order, key) = match self.history.value.entry(goal.secret).order.clone() {
            Some(pending) => (
                account.order(pending.url).await?,
                KeyPair::from_pem(&pending.key)?,
            ),
            None => {
                let order = order::place(&account, &goal.hosts).await?;
                let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
                self.history
                    .value
                    .record_order(goal, order.url(), key.serialize_pem(), Timestamp::now());
                self.history.save(self.api).await?;
                (order, key)
            }
        };
        let answers = order::answers(&mut order, &goal.hosts, &goal.request.gateway_addresses).await?;
        if !answers.is_empty() {
            challenges::publish(self.api, self.namespace, &answers).await?;
            challenges::wait_for_ports(self.api, goal.request).await;
            order::start_validation(&mut order).await?;
        }
        let (chain, leaf) = order::complete(&mut order, transport, &goal.hosts, &key).await?;
        self.history
            .value
            .record_certificate(goal, &leaf, Timestamp::now());
        self.history.save(self.api).await?;
        self.deliver(goal, &chain, &leaf, &key).await
    }

    /// Writes the Secret, unless the namespace lost a host or someone else wrote the Secret during the order.
    async fn deliver(&self, goal: &Goal<'_>, chain: &str, leaf: &Leaf, key: &KeyPair) -> Result<(), Error> {
        let request = self.issuer.requests(self.namespace).by_secret.remove(goal.secret);
        if !request.is_some_and(|request| request.hosts.is_superset(&goal.hosts)) {
            return Ok(());
        }
        let mut secret = match find(self.api, SECRETS, self.namespace, goal.secret).await? {
            Some(secret) if certificate::is_managed(&secret) => Arc::unwrap_or_clone(secret),
            Some(_) => return Ok(()),
            None => certificate::empty_secret(self.namespace, goal.secret),
        };
        certificate::fill(
            &mut secret,
            &self.issuer.settings.config.directory,
            chain,
            &key.serialize_pem(),
        );
        write_secret(self.api, &secret).await?;
        tracing::info!("ACME certificate issued");
        let message = format!(
            "Secret {:?} has a new certificate, valid until {}",
            goal.secret, leaf.not_after
        );
        self.report(goal, Reason::CertificateIssued, &message).await;
        Ok(())
    }

    async fn report(&self, goal: &Goal<'_>, reason: Reason, message: &str) {
        events::record(self.api, &goal.request.applicants, reason, message).await;
    }
}

//! Reads a Service's sleep settings and state.

use std::{sync::Arc, time::Duration};

use k8s_openapi::{
    api::core::v1::{Pod, Service},
    apimachinery::pkg::apis::meta::v1::Condition,
};
use skiff_objects::{PodFacts as _, ServiceFacts as _};
use skiff_protocol::names::service::is_unproxied;
use skiff_protocol::sleep::{CONDITION, Reason, SLEEP_AFTER, Settings};
use skiff_sleep_plan::{RECORD, Record, unsupported};

use crate::machinery::{
    Caches, Object,
    selector::{self, Labels},
};

pub fn condition(service: &Service) -> Option<&Condition> {
    let mut conditions = service.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == CONDITION)
}

pub fn reason(service: &Service) -> Option<Reason> {
    Reason::parse(&condition(service)?.reason)
}

pub fn record(service: &Service) -> Option<Record> {
    serde_json::from_str(service.annotations().get(RECORD)?)
        .inspect_err(|error| tracing::debug!(service = %service.key(), %error, "cannot parse a sleep record"))
        .ok()
}

/// Whether the Service has opted in to sleep, or still has sleep state.
pub fn is_involved(service: &Service) -> bool {
    condition(service).is_some()
        || [SLEEP_AFTER, RECORD]
            .iter()
            .any(|key| service.annotations().contains_key(*key))
}

/// Whether nodes hold connections for which the Service has no endpoint.
pub fn holds_connections(service: &Service) -> bool {
    reason(service).is_some_and(|reason| reason != Reason::Unsupported)
}

pub fn settings(service: &Service) -> Settings {
    Settings::parse(|key| service.annotations().get(key).map(String::as_str)).0
}

/// Returns why a Service with the annotation never sleeps.
pub fn why_unsupported(service: &Service) -> Option<String> {
    service.annotations().get(SLEEP_AFTER)?;
    let (_, errors) = Settings::parse(|key| service.annotations().get(key).map(String::as_str));
    errors
        .first()
        .map(ToString::to_string)
        .or_else(|| unsupported(&serde_json::json!(service.spec)).map(Into::into))
        .or_else(|| {
            is_unproxied(service.labels()).then(|| "the Service is labelled for another proxy".into())
        })
}

/// Returns the idle time of a Service that can sleep.
pub fn sleep_after(service: &Service) -> Option<Duration> {
    let sleep_after = settings(service).sleep_after?;
    (!service.is_terminating() && why_unsupported(service).is_none()).then_some(sleep_after)
}

/// Returns the selector of a Service whose connections pass through the proxies.
pub fn selector(service: &Service) -> Option<&Labels> {
    if !service.needs_cluster_ip() {
        return None;
    }
    let selector = service.spec.as_ref()?.selector.as_ref();
    selector.filter(|selector| !selector.is_empty())
}

pub fn selects(service: &Service, labels: &Labels) -> bool {
    selector(service).is_some_and(|wanted| selector::matches_map(wanted, labels))
}

/// Returns the proxied Services of a pod with these labels.
pub fn selecting(caches: &Caches, namespace: &str, labels: &Labels) -> Vec<Arc<Service>> {
    let mut services = caches.services.with_any(namespace, labels);
    services.retain(|service| selects(service, labels));
    services
}

/// Whether a Service of this pod drains, sleeps or wakes.
pub fn is_sleeping(caches: &Caches, pod: &Pod) -> bool {
    has_record_for(caches, pod.namespace(), pod.labels())
}

pub fn has_record_for(caches: &Caches, namespace: &str, labels: &Labels) -> bool {
    selecting(caches, namespace, labels)
        .iter()
        .any(|service| service.annotations().contains_key(RECORD))
}

/// Returns a Service whose sleeping pods use this claim.
pub fn sleeping_user(caches: &Caches, namespace: &str, claim: &str) -> Option<Arc<Service>> {
    let mut services = caches.services.in_namespace(namespace).into_iter();
    services.find(|service| {
        record(service).is_some_and(|record| record.claims.contains(claim))
            && live_pods(caches, service).is_empty()
    })
}

pub fn is_live(pod: &Pod) -> bool {
    !pod.is_terminating() && !pod.has_ended()
}

pub fn live_pods(caches: &Caches, service: &Service) -> Vec<Arc<Pod>> {
    let selected = selector(service).map(|wanted| caches.pods.with_all(service.namespace(), wanted));
    selected
        .into_iter()
        .flatten()
        .filter(|pod| is_live(pod))
        .collect()
}

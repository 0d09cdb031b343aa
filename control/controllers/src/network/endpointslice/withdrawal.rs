//! Keeps the pods that sleep is about to delete out of the EndpointSlices.

use std::sync::Arc;

use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use skiff_protocol::sleep::WITHDRAWAL;

use super::{
    backends::Backend,
    slices::{self, MANAGED_BY, MANAGER, Plan},
};
use crate::{
    machinery::{Caches, Object},
    network::sleep,
};

/// Plans a Service's slices. During a withdrawal they are empty, and are annotated with its id.
pub fn plan(
    caches: &Caches,
    service: &Service,
    mut backends: Vec<Backend>,
    existing: Vec<Arc<EndpointSlice>>,
) -> Plan {
    let id = sleep::service::record(service).and_then(|record| record.withdrawal);
    if id.is_some() {
        backends.clear();
    } else if sleep::service::holds_connections(service) {
        // Proxies fall back to terminating pods that still serve. This Service's clients can wait for a new
        // pod instead.
        for backend in backends
            .iter_mut()
            .filter(|backend| caches.pods.is_deleting(&backend.pod))
        {
            backend.ready = false;
            backend.serving = false;
            backend.terminating = true;
        }
    }
    let is_outdated = |slice: &EndpointSlice| slice.annotations().get(WITHDRAWAL) != id.as_ref();
    let outdated: Vec<_> = existing
        .iter()
        .filter(|slice| is_outdated(slice))
        .cloned()
        .collect();
    let mut plan = slices::plan(service, &backends, existing);
    for slice in outdated {
        let is_planned = plan
            .update
            .iter()
            .map(|(old, _)| old)
            .chain(&plan.delete)
            .any(|old| old.uid() == slice.uid());
        if !is_planned
            && slice
                .labels()
                .get(MANAGED_BY)
                .is_some_and(|manager| manager == MANAGER)
        {
            plan.update.push((slice.clone(), Arc::unwrap_or_clone(slice)));
        }
    }
    let written = plan.update.iter_mut().map(|(_, new)| new).chain(&mut plan.create);
    for slice in written.filter(|slice| is_outdated(slice)) {
        let annotations = slice.metadata.annotations.get_or_insert_default();
        annotations.remove(WITHDRAWAL);
        annotations.extend(id.clone().map(|id| (WITHDRAWAL.into(), id)));
    }
    plan
}

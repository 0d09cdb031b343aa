//! The state of a Service, in lists, on the map and on its page.

use std::collections::HashMap;

use serde_json::Value;
use skiff_protocol::sleep::Reason;

use super::{Context, faults::Faults};
use crate::{
    api::SLICES,
    object::{Object as _, Tone, needs_endpoints, ready_endpoints, sleep_state, slice_service},
};

/// Returns the state of a Service that has no endpoints because of sleep.
pub fn sleep(service: &Value) -> Option<(Tone, &'static str)> {
    match sleep_state(service)?.0 {
        Reason::Asleep | Reason::Draining => Some((Tone::Idle, "Asleep")),
        Reason::Waking => Some((Tone::Idle, "Waking")),
        Reason::WakeFailed => Some((Tone::Bad, "CannotWake")),
        _ => None,
    }
}

/// The states of the Services that pass the namespace filter. The list and the map both show these.
pub struct States {
    pub faults: Faults,
    /// The number of ready endpoints by `namespace/name` and whether they are IPv6, unless they are unknown.
    ready: Option<HashMap<(String, bool), usize>>,
}

impl States {
    pub fn read(cx: &Context) -> Self {
        let slices = cx.list(&SLICES);
        let mut ready = HashMap::new();
        for slice in slices.data.iter() {
            *ready
                .entry((slice_service(slice), slice["addressType"] == "IPv6"))
                .or_default() += ready_endpoints(slice);
        }
        Self {
            faults: Faults::read(cx),
            ready: slices.loaded.then_some(ready),
        }
    }

    /// Returns a Service's state, or `None` if it has neither a fault nor endpoints to count.
    pub fn state(&self, service: &Value) -> Option<(Tone, String)> {
        if let Some((tone, state)) = sleep(service) {
            return Some((tone, state.into()));
        }
        let key = (service.key(), service.at("spec.ipFamilies")[0] == "IPv6");
        let ready = match &self.ready {
            Some(ready) if needs_endpoints(service) => Some(ready.get(&key).copied().unwrap_or_default()),
            _ => None,
        };
        match (ready, self.faults.for_service(&key.0)) {
            (Some(0), _) => Some((Tone::Bad, "No ready endpoints".into())),
            (_, Some(reason)) => Some((Tone::Bad, reason)),
            (Some(count), None) => Some((Tone::Good, format!("{count} ready"))),
            (None, None) => None,
        }
    }
}

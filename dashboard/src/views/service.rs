//! The state of a Service, in lists and on its page.

use std::collections::HashMap;

use serde_json::Value;
use skiff_protocol::sleep::Reason;

use super::Context;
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

/// Returns a function that gives the state of a listed Service's endpoints.
pub fn endpoints(cx: &Context) -> impl Fn(&Value) -> Option<(Tone, String)> + use<> {
    let slices = cx.list(&SLICES);
    let mut ready = HashMap::<_, usize>::new();
    for slice in slices.data.iter() {
        *ready
            .entry((slice_service(slice), slice["addressType"] == "IPv6"))
            .or_default() += ready_endpoints(slice);
    }
    move |service| match (
        sleep(service),
        ready.get(&(service.key(), service.at("spec.ipFamilies")[0] == "IPv6")),
    ) {
        (Some((tone, state)), _) => Some((tone, state.into())),
        _ if !slices.loaded || !needs_endpoints(service) => None,
        (_, None | Some(0)) => Some((Tone::Warn, "None ready".into())),
        (_, Some(count)) => Some((Tone::Good, format!("{count} ready"))),
    }
}

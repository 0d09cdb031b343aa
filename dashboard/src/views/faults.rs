//! The problems of the diagnosis that break a route or a Service, as the map and the list of Services
//! show them.

use std::collections::HashMap;

use super::Context;
use crate::{
    api::SERVICES,
    object::{Object as _, Tone},
};

pub struct Faults {
    /// The reason of the worst problem of each object that is broken, by its UID.
    by_uid: HashMap<String, String>,
    /// The reason for each Service that has a problem, by `namespace/name`.
    by_service: HashMap<String, String>,
}

impl Faults {
    pub fn read(cx: &Context) -> Self {
        let report = cx.track_report(skiff_diagnosis::diagnose_traffic(&cx.cache.cluster, cx.namespace));
        let mut by_uid = HashMap::new();
        let mut by_service = HashMap::new();
        for problem in &report.problems {
            let object = &*problem.subject.object;
            // The map shows a missing Service and failed requests at the rule that has them, and not at all
            // rules of the Ingress.
            if problem.tone == Tone::Bad && !["MissingService", "RouteErrors"].contains(&&*problem.reason) {
                by_uid
                    .entry(object.uid().to_owned())
                    .or_insert(problem.reason.clone());
            }
            let own = (problem.subject.resource == SERVICES).then(|| object.key());
            if let Some(service) = problem.service.clone().or(own) {
                by_service.entry(service).or_insert(problem.reason.clone());
            }
        }
        Self { by_uid, by_service }
    }

    pub fn for_uid(&self, uid: &str) -> Option<String> {
        self.by_uid.get(uid).cloned()
    }

    pub fn for_service(&self, key: &str) -> Option<String> {
        self.by_service.get(key).cloned()
    }
}

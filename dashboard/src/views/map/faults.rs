//! The problems of the diagnosis that break a route or a Service, as the map shows them.

use std::collections::HashMap;

use skiff_diagnosis::{Problem, Report};

use super::entrance::Entrance;
use crate::{
    api::SERVICES,
    object::{Object as _, Tone},
};

pub struct Faults<'a> {
    /// The worst problem of each object that is broken, by its UID.
    by_uid: HashMap<&'a str, &'a Problem>,
    /// The reason for each Service that fails although it has ready pods, by `namespace/name`.
    by_service: HashMap<String, &'a str>,
}

impl<'a> Faults<'a> {
    pub fn of(report: &'a Report) -> Self {
        let mut by_uid = HashMap::new();
        let mut by_service = HashMap::new();
        for problem in &report.problems {
            let object = &*problem.subject.object;
            // The map shows a missing Service and failed requests at the rule that has them, and not at all
            // rules of the Ingress.
            if problem.tone == Tone::Bad && !["MissingService", "RouteErrors"].contains(&&*problem.reason) {
                by_uid.entry(object.uid()).or_insert(problem);
            }
            let own = (problem.subject.resource == SERVICES).then(|| object.key());
            if let Some(service) = problem.service.clone().or(own) {
                by_service.entry(service).or_insert(&*problem.reason);
            }
        }
        Self { by_uid, by_service }
    }

    /// Marks a rule as broken if its Ingress is.
    pub fn mark<'e>(&self, mut entrance: Entrance<'e>) -> Entrance<'e> {
        let problem = self.by_uid.get(entrance.uid);
        entrance.fault = problem.map(|problem| problem.reason.clone());
        entrance
    }

    pub fn of_service(&self, key: &str) -> Option<&'a str> {
        self.by_service.get(key).copied()
    }
}

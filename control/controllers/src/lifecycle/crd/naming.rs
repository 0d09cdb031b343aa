//! Accepts the names of a CustomResourceDefinition that no other one of its group uses, and establishes it
//! once it has all of them.

use std::{collections::HashSet, sync::Arc};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::definition::{Definition, Names, Status};
use crate::machinery::{self, Client, Key, Object, Outcome, Queue, Wait, Worker};

/// The annotation by which a definition in a group of Kubernetes names its API review.
const APPROVAL: &str = "api-approved.kubernetes.io";

/// The controller. Its keys are API groups, so that two definitions cannot take one name.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<String>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || {
            self.client
                .caches
                .definitions
                .keys()
                .iter()
                .map(|key| group_of(key).to_owned())
                .collect()
        };
        worker
            .process(&self.queue, 8, all, |group| self.reconcile(group))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue: Arc<Queue<String>> = Arc::default();
        let changed = queue.clone();
        client.caches.definitions.listen(move |old, new| {
            new.or(old)
                .into_iter()
                .for_each(|crd| changed.add(crd.spec.group.clone()));
        });
        Self { client, queue }
    }

    async fn reconcile(&self, group: String) -> Outcome {
        let cache = &self.client.caches.definitions;
        let keys = cache.keys().into_iter().filter(|key| group_of(key) == group);
        let mut all: Vec<Arc<Definition>> = keys.filter_map(|key| cache.get_key(&key)).collect();
        all.sort_by_key(|crd| (crd.metadata.creation_timestamp.clone(), crd.revision()));
        for index in 0..all.len() {
            let crd = all[index].clone();
            let others = all.iter().filter(|other| other.name() != crd.name());
            let status = plan(
                &crd,
                others.map(|other| &other.status.accepted_names),
                &self.client.time(),
            );
            let mut conditions = status.conditions.iter().flatten();
            let conflict = conditions.find(|it| it.kind == "NamesAccepted" && it.status == "False");
            let wait = conflict.map(|conflict| {
                let message = format!(
                    "Waiting for another definition to free a name: {}",
                    conflict.message
                );
                Wait::new("NameConflict", message)
            });
            // The cleanup controller has the same identity, and reports on a definition that is being
            // deleted.
            if !crd.is_terminating() {
                self.client.note_wait(&self.queue, &group, &*crd, wait);
            }
            if status == crd.status {
                continue;
            }
            match self
                .client
                .patch(
                    &*crd,
                    &Definition {
                        status,
                        ..(*crd).clone()
                    },
                    "status",
                )
                .await
            {
                Ok(Some(written)) => all[index] = written,
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }
}

/// The name of a definition is `PLURAL.GROUP`.
fn group_of(key: &Key) -> &str {
    key.name.split_once('.').map_or("", |(_, group)| group)
}

/// The status of a definition, given the accepted names of the others in its group.
fn plan<'a>(crd: &Definition, others: impl Iterator<Item = &'a Names>, now: &Time) -> Status {
    let mut resources = HashSet::new();
    let mut kinds = HashSet::new();
    for names in others {
        resources.extend(
            [&names.plural, &names.singular]
                .into_iter()
                .chain(&names.short_names),
        );
        kinds.extend([&names.kind, &names.list_kind]);
    }
    let mut status = crd.status.clone();
    let wanted = &crd.spec.names;
    let accepted = &mut status.accepted_names;
    let in_use = |name: &String| format!("{name:?} is already in use");
    let mut conflict = None;
    let mut accept = |name: &String, slot: &mut String, used: &HashSet<&String>, reason| {
        if name != slot && used.contains(name) {
            conflict = Some((reason, in_use(name)));
        } else {
            slot.clone_from(name);
        }
    };
    accept(&wanted.plural, &mut accepted.plural, &resources, "PluralConflict");
    accept(
        &wanted.singular,
        &mut accepted.singular,
        &resources,
        "SingularConflict",
    );
    accept(&wanted.kind, &mut accepted.kind, &kinds, "KindConflict");
    accept(
        &wanted.list_kind,
        &mut accepted.list_kind,
        &kinds,
        "ListKindConflict",
    );
    let mut short_names = wanted.short_names.iter();
    match short_names.find(|name| !accepted.short_names.contains(name) && resources.contains(name)) {
        Some(taken) => conflict = conflict.or(Some(("ShortNamesConflict", in_use(taken)))),
        None => accepted.short_names.clone_from(&wanted.short_names),
    }
    accepted.categories.clone_from(&wanted.categories);
    set_approval(crd, &mut status, now);
    match &conflict {
        None => status.set("NamesAccepted", true, "NoConflicts", "no conflicts found", now),
        Some((reason, message)) => status.set("NamesAccepted", false, reason, message, now),
    }
    match conflict {
        // It stays served under the names that it has.
        _ if status.is_true("Established") => {}
        None => status.set(
            "Established",
            true,
            "InitialNamesAccepted",
            "the initial names have been accepted",
            now,
        ),
        Some(_) => status.set(
            "Established",
            false,
            "NotAccepted",
            "not all names are accepted",
            now,
        ),
    }
    status
}

/// Sets the condition that says whether a definition in a Kubernetes group has passed the project's API
/// review.
fn set_approval(crd: &Definition, status: &mut Status, now: &Time) {
    const CONDITION: &str = "KubernetesAPIApprovalPolicyConformant";
    let group = format!(".{}", crd.spec.group);
    let is_protected = group.ends_with(".k8s.io") || group.ends_with(".kubernetes.io");
    if is_protected && let Some(note) = crd.annotations().get(APPROVAL) {
        let is_approved = !note.starts_with("unapproved");
        let (reason, message) = if is_approved {
            ("ApprovedAnnotation", format!("approved in {note}"))
        } else {
            ("UnapprovedAnnotation", format!("not approved: {note:?}"))
        };
        status.set(CONDITION, is_approved, reason, &message, now);
    }
}

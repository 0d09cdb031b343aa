//! One attempt to sleep: ask the nodes, withdraw the endpoints, ask again, and scale to zero.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Service;
use skiff_protocol::sleep::Reason;
use skiff_sleep_plan::{Idleness, Record, ServiceChange, Transition, idleness};

use super::{
    group::{Blocker, Group, Member},
    survey::Survey,
    tracker::Tracker,
};
use crate::{
    ApiError,
    machinery::{Client, Object, Severity},
};

/// The reason why an attempt left its group awake. The next reconcile restores the endpoints.
pub enum AttemptFailure {
    /// The group cannot be idle before this time has passed.
    Busy(Duration),
    Blocked(Blocker),
    /// An object changed meanwhile.
    Changed,
}

/// Commits a transition, and puts its Services into the cache. Returns their revisions by name.
pub async fn commit(
    client: &Client,
    namespace: &str,
    transition: &Transition,
) -> Result<BTreeMap<String, u64>, ApiError> {
    let written = client.api.commit_sleep(namespace, transition).await?;
    // A Service that cannot be decoded is left out here, and reported by the watch.
    let cached = written
        .iter()
        .filter_map(|service| client.caches.services.written(service).ok());
    Ok(cached
        .map(|service| (service.name().into(), service.revision()))
        .collect())
}

pub struct Attempt<'a> {
    pub client: &'a Client,
    pub survey: &'a Survey,
    pub tracker: &'a Tracker,
    pub service: &'a Arc<Service>,
}

impl Attempt<'_> {
    pub async fn run(&self) -> Result<(), AttemptFailure> {
        let group = self.group()?;
        let members = group
            .members
            .values()
            .map(|member| (member.service.key(), member.sleep_after));
        let _claim = self
            .tracker
            .claim(members.collect())
            .map_err(AttemptFailure::Busy)?;
        if !group.is_awake() {
            return Err(AttemptFailure::Changed);
        }
        self.confirm_idle(&group, None).await?;
        // The revision is a unique id, because no other drain can start from it.
        let id = group.members[self.service.name()].service.revision().to_string();
        let revisions = self.enter(&group, Reason::Draining, &id).await?;
        let confirmed = self.confirm_idle(&group, Some(&id)).await;
        let drained = self.group()?;
        let is_ours =
            |(name, member): (&String, &Member)| revisions.get(name) == Some(&member.service.revision());
        if drained.workloads != group.workloads || !drained.members.iter().all(is_ours) {
            return Err(AttemptFailure::Changed);
        }
        confirmed?;
        self.enter(&drained, Reason::Asleep, &id).await?;
        for member in drained.members.values() {
            self.client.event(
                &*member.service,
                Severity::Normal,
                "Asleep",
                "Scaled its idle workloads to zero".into(),
            );
        }
        Ok(())
    }

    fn group(&self) -> Result<Group, AttemptFailure> {
        let current = self
            .client
            .caches
            .services
            .get_key(&self.service.key())
            .ok_or(AttemptFailure::Changed)?;
        Group::collect(self.client, current).map_err(AttemptFailure::Blocked)
    }

    async fn confirm_idle(&self, group: &Group, withdrawal: Option<&str>) -> Result<(), AttemptFailure> {
        let questions = group
            .members
            .values()
            .map(|member| (member.service.uid().into(), withdrawal.map(Into::into)))
            .collect();
        let answers = self.survey.ask(questions).await;
        // The nodes are listed after the survey, so that a node that has joined meanwhile counts as silent.
        let nodes = self.client.caches.nodes.keys();
        group.members.values().try_for_each(|member| {
            let report = |node: &str| answers.get(node)?.get(member.service.uid());
            match idleness(
                nodes.iter().map(|node| (&node.name, report(&node.name))),
                member.sleep_after,
                withdrawal,
            ) {
                Idleness::Idle => Ok(()),
                Idleness::Busy(left) => Err(AttemptFailure::Busy(left)),
                Idleness::Unknown(node) => Err(AttemptFailure::Blocked(Blocker::SilentNode(node.clone()))),
            }
        })
    }

    async fn enter(
        &self,
        group: &Group,
        reason: Reason,
        id: &str,
    ) -> Result<BTreeMap<String, u64>, AttemptFailure> {
        let change = |member: &Member| ServiceChange {
            name: member.service.name().into(),
            revision: member.service.revision(),
            reason: Some(reason),
            detail: None,
            record: Some(Record {
                withdrawal: Some(id.into()),
                ..member.record.clone()
            }),
            footprint: Some(member.footprint.clone()),
        };
        let mut transition = Transition {
            services: group.members.values().map(change).collect(),
            ..Transition::default()
        };
        if reason == Reason::Asleep {
            transition.suspend.extend(group.workloads.clone());
        }
        commit(self.client, self.service.namespace(), &transition)
            .await
            .map_err(|error| match error.code {
                404 | 409 => AttemptFailure::Changed,
                _ => AttemptFailure::Blocked(Blocker::Refused(error.message)),
            })
    }
}

//! The queue of new pods that wait for admission.
//!
//! Pods are decided strictly in their order, so the outcome does not depend on timing. A refusal is final,
//! and needs a Node that was read after the pod arrived. One such lookup serves all pods that wait when it
//! starts, and the manager goes on watching meanwhile.

use std::{collections::VecDeque, sync::Arc};

use k8s_openapi::api::core::v1::{Node, Pod};
use skiff_pod_spec::pod::uid;

/// The state of the Node lookup for one pod.
#[derive(Clone, Debug)]
pub(crate) enum Lookup {
    NotStarted,
    Running,
    /// The lookup has ended, with the Node, or with `None` if the API server did not answer.
    Done(Option<Arc<Node>>),
}

#[derive(Debug, Default)]
pub(super) struct AdmissionQueue(VecDeque<(Pod, Lookup)>);

impl AdmissionQueue {
    /// Adds a pod at the end, or replaces an earlier version in its place.
    pub fn push(&mut self, pod: Pod) {
        match self.0.iter_mut().find(|(known, _)| uid(known) == uid(&pod)) {
            Some((known, _)) => *known = pod,
            None => self.0.push_back((pod, Lookup::NotStarted)),
        }
    }

    /// Keeps the pods whose UID meets the condition.
    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.0.retain(|(pod, _)| keep(uid(pod)));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the first pod if `decide` returns a decision for it.
    pub fn pop<T>(&mut self, decide: impl FnOnce(&Pod, &Lookup) -> Option<T>) -> Option<(Pod, T)> {
        let (pod, lookup) = self.0.front()?;
        let decision = decide(pod, lookup)?;
        self.0.pop_front().map(|(pod, _)| (pod, decision))
    }

    /// Returns whether the first pod needs a new lookup. The caller then starts one, in place of any that is
    /// running.
    pub fn start_lookup(&mut self) -> bool {
        let is_needed = matches!(self.0.front(), Some((_, Lookup::NotStarted)));
        if is_needed {
            for (_, lookup) in &mut self.0 {
                *lookup = Lookup::Running;
            }
        }
        is_needed
    }

    /// Gives the result to the pods that were waiting when the lookup started.
    pub fn finish_lookup(&mut self, node: Option<Arc<Node>>) {
        for (_, lookup) in &mut self.0 {
            if matches!(lookup, Lookup::Running) {
                *lookup = Lookup::Done(node.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrivals(uids: &[&str]) -> AdmissionQueue {
        let mut arrivals = AdmissionQueue::default();
        uids.iter().for_each(|uid| arrivals.push(pod(uid)));
        arrivals
    }

    fn pod(uid: &str) -> Pod {
        serde_json::from_value(serde_json::json!({"metadata": {"uid": uid}})).unwrap()
    }

    /// Returns the pods that can be decided now. Those named `big…` do not fit.
    fn decided(arrivals: &mut AdmissionQueue) -> Vec<String> {
        let decide = |pod: &Pod, lookup: &Lookup| {
            (!uid(pod).starts_with("big") || matches!(lookup, Lookup::Done(_))).then_some(())
        };
        std::iter::from_fn(|| arrivals.pop(decide))
            .map(|(pod, ())| uid(&pod).to_owned())
            .collect()
    }

    #[test]
    fn one_lookup_serves_all_earlier_pods_and_none_overtakes() {
        let mut queue = arrivals(&["a", "big1", "b", "big2"]);
        assert_eq!(decided(&mut queue), ["a"]);
        assert!(queue.start_lookup());
        queue.push(pod("big3"));
        queue.push(pod("big1"));
        assert!(!queue.start_lookup() && decided(&mut queue).is_empty());
        queue.finish_lookup(None);
        assert_eq!(decided(&mut queue), ["big1", "b", "big2"]);
        assert!(queue.start_lookup(), "the Node was read before this pod came");
        queue.finish_lookup(None);
        assert_eq!(decided(&mut queue), ["big3"]);
        assert!(queue.is_empty() && !queue.start_lookup());
    }

    #[test]
    fn a_deleted_pod_stops_holding_up_the_others() {
        let mut queue = arrivals(&["big", "a"]);
        assert!(queue.start_lookup());
        queue.retain(|uid| uid != "big");
        assert_eq!(decided(&mut queue), ["a"]);
    }
}

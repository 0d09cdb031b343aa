//! A pod's worker as the rest of the agent sees it: its state to read, and the requests that it takes.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::RwLock;
use skiff_objects::PodFacts as _;
use skiff_pod_spec::pod::{name, namespace};
use tokio::sync::{mpsc, watch};

use crate::{handle::Handle, message::Msg, model::View, probe::metrics::ProbeMetrics};

/// The state that a pod's worker publishes.
#[derive(Debug)]
pub struct PodState {
    pub(crate) pod: watch::Sender<Arc<Pod>>,
    pub(crate) view: watch::Sender<View>,
    pub(crate) handle: RwLock<Option<Arc<Handle>>>,
    pub(crate) probes: ProbeMetrics,
    /// Shared by probe attempts and container starts, and exclusive during a pause.
    pub(crate) activity: Arc<tokio::sync::RwLock<()>>,
    /// Locked during a pause, and afterwards for as long as the pause took.
    pub(crate) cooldown: Arc<tokio::sync::Mutex<()>>,
    /// Whether the pod's object is gone, so that another pod may have its name.
    pub(crate) is_removed: AtomicBool,
}

impl PodState {
    /// Returns the pod as the API has it.
    pub fn pod(&self) -> Arc<Pod> {
        Arc::clone(&self.pod.borrow())
    }

    /// Returns the pod as this node sees it.
    pub fn view(&self) -> View {
        self.view.borrow().clone()
    }

    /// Returns the pod's supervisor, while it has a sandbox.
    pub fn supervisor(&self) -> Option<Arc<Handle>> {
        self.handle.read().clone()
    }

    /// Waits until the view meets `condition`.
    pub async fn wait_for(&self, condition: impl Fn(&View) -> bool) {
        let _ = self.view.subscribe().wait_for(condition).await;
    }

    /// Waits until the API shows that the pod has ended.
    pub async fn end_reported(&self) {
        let _ = self.pod.subscribe().wait_for(|pod| pod.has_ended()).await;
    }

    /// Waits until this attempt of a container no longer runs.
    pub async fn stopped(self: Arc<Self>, container: String, attempt: u32) {
        self.wait_for(|view| {
            let instance = view.containers.get(&container);
            !instance
                .is_some_and(|instance| instance.attempt == attempt && instance.state.started_at().is_some())
        })
        .await;
    }
}

/// The worker of one pod. Cheap to clone.
#[derive(Clone, Debug)]
pub struct PodWorker {
    pub(crate) sender: mpsc::UnboundedSender<Msg>,
    /// The state that the worker publishes.
    pub state: Arc<PodState>,
}

impl PodWorker {
    /// Asks the worker to kill the pod for its node's sake, and to fail it with the reason `Evicted` and this
    /// status message, which starts with [`NODE_WAS_LOW`](crate::model::NODE_WAS_LOW).
    pub fn evict(&self, message: String) {
        let _ = self
            .sender
            .send(Msg::Evicted(crate::failure::Failure::evicted_for_node(message)));
    }

    /// Asks the worker to terminate the pod with its grace period, and to fail it because the node shuts
    /// down.
    pub fn terminate(&self) {
        let _ = self.sender.send(Msg::NodeShutdown);
    }

    /// Asks the worker to kill the pod and remove its files, as if its object were deleted.
    pub fn remove(&self) {
        self.state.is_removed.store(true, Ordering::Release);
        let _ = self.sender.send(Msg::Gone);
    }

    /// Waits until the worker has ended, which it does when nothing of the pod is left.
    pub async fn ended(&self) {
        self.sender.closed().await;
    }
}

/// Returns the pod that has this name now. A pod that was deleted by force may still run, but has no name.
pub(crate) fn find<'a>(
    workers: impl IntoIterator<Item = &'a PodWorker>,
    ns: &str,
    pod: &str,
) -> Option<Arc<PodState>> {
    let states = workers.into_iter().map(|worker| &worker.state);
    let named = states.filter(|state| {
        let object = state.pod.borrow();
        namespace(&object) == ns && name(&object) == pod && !state.is_removed.load(Ordering::Acquire)
    });
    // A list with an undecodable pod shows no deletions, so two pods can be left.
    named
        .max_by_key(|state| state.pod().metadata.creation_timestamp.clone())
        .cloned()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use jiff::Timestamp;

    use super::*;
    use crate::model::{self, Instance, State};

    fn state(pod: Pod, view: View) -> Arc<PodState> {
        Arc::new(PodState {
            pod: watch::Sender::new(Arc::new(pod)),
            view: watch::Sender::new(view),
            handle: RwLock::default(),
            probes: Default::default(),
            activity: Arc::default(),
            cooldown: Arc::default(),
            is_removed: AtomicBool::default(),
        })
    }

    #[test]
    fn a_name_never_finds_a_pod_that_was_deleted() {
        for deleted in [0, 1] {
            let workers = [(); 2].map(|()| {
                let mut pod = Pod::default();
                pod.metadata.namespace = Some("shop".into());
                pod.metadata.name = Some("web".into());
                PodWorker {
                    sender: mpsc::unbounded_channel().0,
                    state: state(pod, View::default()),
                }
            });
            workers[deleted].remove();
            let found = find(&workers, "shop", "web").unwrap();
            assert!(Arc::ptr_eq(&found, &workers[1 - deleted].state));
            assert!(find([&workers[deleted]], "shop", "web").is_none());
        }
    }

    #[test]
    fn an_instance_has_stopped_when_the_next_one_runs() {
        let instance = Instance {
            attempt: 1,
            state: State::Running {
                started_at: Timestamp::now(),
            },
            ..Instance::default()
        };
        let view = model::View {
            containers: [("c".to_owned(), instance)].into(),
            ..model::View::default()
        };
        let shared = state(Pod::default(), view);
        let stopped = |attempt| Arc::clone(&shared).stopped("c".into(), attempt).now_or_never();
        assert_eq!([stopped(0), stopped(1)], [Some(()), None]);
    }
}

//! Runs the sandbox operations of a worker as tasks, each of which reports back with a message.

use std::sync::Arc;

use skiff_pod_spec::resources::pod_level;

use super::Worker;
use crate::{handle::Handle, message::Msg, sandbox};

impl Worker {
    pub(super) fn create_sandbox(&mut self) {
        let context = self.context.clone();
        let pod = self.allocated_pod();
        let sender = self.sender.clone();
        self.view.pod_level = Some(pod_level(&pod));
        let leaving = self.leaving.clone();
        self.spawn(async move { Msg::Sandbox(sandbox::create(&context, &pod, &leaving, sender).await) });
    }

    /// Attaches an adopted sandbox to the network.
    pub(super) fn attach_sandbox(&self, handle: Arc<Handle>) {
        let context = self.context.clone();
        let pod = self.pod.clone();
        let known = self.view.ip;
        let leaving = self.leaving.clone();
        self.spawn(async move {
            let attached = sandbox::attach(&context, &pod, &handle, known, &leaving).await;
            Msg::Sandbox(attached.map(|ip| (handle, ip)))
        });
    }

    pub(super) fn tear_down_sandbox(&mut self) {
        let context = self.context.clone();
        let pod = self.pod.clone();
        let handle = self.shared.handle.write().take();
        self.spawn(async move {
            sandbox::tear_down(&context, &pod, handle).await;
            Msg::TornDown
        });
    }
}

//! ResourceQuota usage.

use crate::machinery::{self, Client, Worker};

/// The controller.
pub struct Controller;

impl machinery::Controller for Controller {
    async fn run(&self, _worker: &Worker) {}
}

impl Controller {
    /// Registers its listeners.
    pub fn new(_client: Client, _graph: &std::sync::Arc<crate::garbage::Graph>) -> Self {
        Self
    }
}

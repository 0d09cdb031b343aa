//! Protection of bound volumes.

use crate::machinery::{self, Client, Worker};

/// The controller.
pub struct Controller;

impl machinery::Controller for Controller {
    async fn run(&self, _worker: &Worker) {}
}

impl Controller {
    /// Registers its listeners.
    pub fn new(_client: Client) -> Self {
        Self
    }
}

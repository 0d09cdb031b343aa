//! API Priority and Fairness.

/// The priority levels of a server.
#[derive(Default)]
pub(crate) struct FlowControl {}

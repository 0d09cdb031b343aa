//! The node's HTTPS endpoint for metrics scrapers.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::{agent::Agent, stream::Streams};

/// Where the kubelet endpoint listens.
#[derive(Clone, Debug, Default)]
pub struct KubeletConfig {}

/// The endpoint's state, for the Node status.
#[derive(Default)]
pub(crate) struct State {}

/// Starts the endpoint.
pub(crate) fn start(_agent: Arc<Agent>, _streams: Arc<Streams>, _stop: CancellationToken) {}

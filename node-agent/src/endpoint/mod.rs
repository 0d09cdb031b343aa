//! The node's endpoints: streams through the tunnel to the API server, and the kubelet's HTTPS port.

pub(crate) mod kubelet;
pub(crate) mod stream;

//! Node metrics: through the API server, on the kubelet endpoint, and as Prometheus sees them.

mod node;
mod prometheus;

//! Flags of the Ingress endpoint.

#[derive(clap::Args, Clone, Default)]
pub struct IngressArgs {}

impl IngressArgs {
    /// Returns the agent's settings.
    pub fn config(&self) -> skiff_node_agent::IngressConfig {
        skiff_node_agent::IngressConfig {}
    }

    /// Returns the flags again, for a child process.
    pub fn arguments(&self) -> Vec<String> {
        Vec::new()
    }
}

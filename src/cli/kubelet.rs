//! Flags of the Kubelet endpoint.

#[derive(clap::Args, Clone, Default)]
pub struct KubeletArgs {}

impl KubeletArgs {
    /// Returns the agent's settings.
    pub fn config(&self) -> skiff_node_agent::KubeletConfig {
        skiff_node_agent::KubeletConfig {}
    }

    /// Returns the flags again, for a child process.
    pub fn arguments(&self) -> Vec<String> {
        Vec::new()
    }
}

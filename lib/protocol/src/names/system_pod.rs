//! The system pods of a kind cluster. Such a pod has no process: it stands for the part of skiff that does
//! its job. The leader writes its status, and its node serves that part's log.

/// The ConfigMap in `kube-system` from which the cluster DNS of a kind cluster reads its Corefile.
pub const COREFILE_MAP: &str = "coredns";

/// A part of skiff, under the name of the program that does its job in kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The server's store.
    Etcd,
    /// The API server.
    ApiServer,
    /// The server's controllers.
    ControllerManager,
    /// The server's scheduler.
    Scheduler,
    /// The agent's Service proxy.
    Proxy,
    /// The agent's pod network.
    Network,
    /// The agent's cluster DNS.
    Dns,
    /// The agent's local volumes.
    Provisioner,
}

impl Part {
    /// The parts of a server, which have a mirror pod on each control plane.
    pub const OF_SERVER: [Self; 4] = [
        Self::Etcd,
        Self::ApiServer,
        Self::ControllerManager,
        Self::Scheduler,
    ];
    /// The parts of an agent, whose pods belong to a DaemonSet or a Deployment.
    pub const OF_AGENT: [Self; 4] = [Self::Proxy, Self::Network, Self::Dns, Self::Provisioner];

    /// Returns the part for which a pod with containers of these images stands. Anyone may name such an
    /// image, so it counts only in the part's own namespace.
    pub fn from_images<'a>(namespace: &str, images: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let mut images = images.into_iter();
        let (Some(image), None) = (images.next(), images.next()) else {
            return None;
        };
        let name = image.strip_prefix("skiff.invalid/")?.strip_suffix(":built-in")?;
        let mut all = Self::OF_SERVER.into_iter().chain(Self::OF_AGENT);
        all.find(|part| part.name() == name && part.namespace() == namespace)
    }

    /// Returns the name of the part's workload, or the start of the names of its mirror pods.
    pub fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::ApiServer => "kube-apiserver",
            Self::ControllerManager => "kube-controller-manager",
            Self::Scheduler => "kube-scheduler",
            Self::Proxy => "kube-proxy",
            Self::Network => "kindnet",
            Self::Dns => "coredns",
            Self::Provisioner => "local-path-provisioner",
        }
    }

    /// Returns the namespace of the part's pods.
    pub fn namespace(self) -> &'static str {
        match self {
            Self::Provisioner => "local-path-storage",
            _ => "kube-system",
        }
    }

    /// Returns the image that marks the part's pods. No registry can have its reserved domain.
    pub fn image(self) -> String {
        format!("skiff.invalid/{}:built-in", self.name())
    }

    /// Returns whether the server has the part, and not the agent.
    pub fn is_of_server(self) -> bool {
        Self::OF_SERVER.contains(&self)
    }

    /// Returns the words for the part in a message.
    pub fn description(self) -> &'static str {
        match self {
            Self::Etcd => "the store of skiff's server",
            Self::ApiServer => "the API of skiff's server",
            Self::ControllerManager => "the controllers of skiff's server",
            Self::Scheduler => "the scheduler of skiff's server",
            Self::Proxy => "the Service proxy of skiff's agent",
            Self::Network => "the pod network of skiff's agent",
            Self::Dns => "the cluster DNS of skiff's agent",
            Self::Provisioner => "the local volumes of skiff's agent",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_marks_a_pod_only_alone_and_in_the_namespace_of_its_part() {
        for part in Part::OF_SERVER.into_iter().chain(Part::OF_AGENT) {
            let image = part.image();
            assert_eq!(Part::from_images(part.namespace(), [image.as_str()]), Some(part));
            assert_eq!(Part::from_images("default", [image.as_str()]), None);
            assert_eq!(
                Part::from_images(part.namespace(), [image.as_str(), "sidecar"]),
                None
            );
        }
        let image = Part::Etcd.image();
        assert_eq!(
            Part::from_images(Part::Provisioner.namespace(), [image.as_str()]),
            None
        );
    }
}

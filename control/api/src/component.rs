//! The optional components of a cluster.

/// A built-in component that `--disable` switches off, usually for a third-party replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Component {
    /// The Gateway API controller, with its GatewayClass.
    Gateway,
    /// The HorizontalPodAutoscaler controller.
    Hpa,
    /// The default IngressClass, and with it the Ingress controller of every node.
    Ingress,
    /// `metrics.k8s.io` and `custom.metrics.k8s.io`.
    Metrics,
    /// The load balancer of Services without a `loadBalancerClass`.
    ServiceLb,
}

impl Component {
    /// Every component.
    pub const ALL: [Self; 5] = [
        Self::Gateway,
        Self::Hpa,
        Self::Ingress,
        Self::Metrics,
        Self::ServiceLb,
    ];

    /// Returns the name that `--disable` takes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::Hpa => "hpa",
            Self::Ingress => "ingress",
            Self::Metrics => "metrics",
            Self::ServiceLb => "servicelb",
        }
    }
}

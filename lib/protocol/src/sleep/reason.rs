//! The states of a Service.

/// The reason of a Service's [`CONDITION`](crate::sleep::CONDITION). The condition's message has the details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The workloads run, and will sleep when idle.
    Awake,
    /// The endpoints are withdrawn, and the pods still run.
    Draining,
    /// The workloads have no replicas, or are about to lose them.
    Asleep,
    /// A client waits, and no pod is ready yet.
    Waking,
    /// The replicas are restored, but no pod can start.
    WakeFailed,
    /// Something other than traffic keeps the workloads awake, such as another Service or a silent node.
    Blocked,
    /// A user scaled the workloads to zero, so connections do not wake them.
    Stopped,
    /// This type of Service never sleeps, or a setting is invalid.
    Unsupported,
}

impl Reason {
    /// Returns the name in the condition.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Awake => "Awake",
            Self::Draining => "Draining",
            Self::Asleep => "Asleep",
            Self::Waking => "Waking",
            Self::WakeFailed => "WakeFailed",
            Self::Blocked => "Blocked",
            Self::Stopped => "Stopped",
            Self::Unsupported => "Unsupported",
        }
    }

    /// Returns whether the Service has gone to sleep and has not become awake since.
    pub fn is_asleep_or_waking(self) -> bool {
        matches!(self, Self::Asleep | Self::Waking | Self::WakeFailed)
    }

    /// Returns whether the Service is in a state that a successful wake ends.
    pub fn expects_endpoints(self) -> bool {
        matches!(self, Self::Draining | Self::Asleep | Self::Waking)
    }

    /// Returns the reason with this name.
    pub fn parse(name: &str) -> Option<Self> {
        use Reason::*;
        [
            Awake,
            Draining,
            Asleep,
            Waking,
            WakeFailed,
            Blocked,
            Stopped,
            Unsupported,
        ]
        .into_iter()
        .find(|reason| reason.as_str() == name)
    }
}

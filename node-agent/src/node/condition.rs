//! One condition of the Node.

use skiff_pod::pressure::Condition;

/// A condition without its times.
pub(super) struct ObservedCondition {
    pub kind: &'static str,
    /// `None` is `Unknown`.
    pub is: Option<bool>,
    pub reason: &'static str,
    pub message: String,
}

impl ObservedCondition {
    pub fn pressure(condition: Condition, is: bool) -> Self {
        let (reason, has) = match (condition, is) {
            (Condition::Memory, true) => ("KubeletHasInsufficientMemory", "insufficient memory available"),
            (Condition::Memory, false) => ("KubeletHasSufficientMemory", "sufficient memory available"),
            (Condition::Disk, true) => ("KubeletHasDiskPressure", "disk pressure"),
            (Condition::Disk, false) => ("KubeletHasNoDiskPressure", "no disk pressure"),
            (Condition::Pid, true) => ("KubeletHasInsufficientPID", "insufficient PID available"),
            (Condition::Pid, false) => ("KubeletHasSufficientPID", "sufficient PID available"),
        };
        Self::new(condition.name(), is, reason, &format!("kubelet has {has}"))
    }

    pub fn new(kind: &'static str, is: impl Into<Option<bool>>, reason: &'static str, message: &str) -> Self {
        Self {
            kind,
            is: is.into(),
            reason,
            message: message.to_owned(),
        }
    }
}

//! Preemption and RuntimeClass.

//! The stock kubectl: its output and effects match those with any Kubernetes.

mod change;
mod look;
mod node;
mod roll;
mod stream;
mod users;
mod versions;

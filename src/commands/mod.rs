//! One module per command of `skiff`.

pub mod agent;
pub mod backup;
pub mod check;
pub mod clusters;
pub mod dashboard;
pub mod down;
pub mod exec;
mod heap;
pub mod image;
pub mod install;
pub mod kubectl;
pub mod manual;
pub mod members;
pub mod pod_range;
pub mod purge;
pub mod recover;
pub mod reset;
pub mod server;
pub mod services;
pub mod snapshot;
pub mod status;
pub mod support_bundle;
pub mod token;
pub mod up;
pub mod volume;
pub mod why;
pub mod with;

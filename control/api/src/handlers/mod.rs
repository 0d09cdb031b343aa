//! The handlers that the router calls.

pub(crate) mod administration;
pub(crate) mod gateway_config;
pub(crate) mod health;
pub(crate) mod join;
pub(crate) mod members;
pub(crate) mod resource;
mod review;
pub(crate) mod secret_changes;
pub(crate) mod snapshot;
pub(crate) mod stream;
mod upgrade;
pub(crate) mod volume_backups;
mod websocket;

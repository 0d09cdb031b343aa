//! `skiff volume`.

mod local;

pub use self::local::{describe, run, store, visible};

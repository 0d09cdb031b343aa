//! The state of client connections that the listener, the filters and the handlers share: the thread that
//! serves a connection, its deadline and its unsent responses.

pub(crate) mod anonymous;
pub(crate) mod backlog;
pub(crate) mod shards;
pub(crate) mod timeouts;

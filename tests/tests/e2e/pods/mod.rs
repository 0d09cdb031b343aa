//! Pods as the API describes them, in real namespaces.

mod cleanup;
mod configuration;
mod hooks;
mod host;
mod images;
mod inside;
mod isolation;
mod life;
mod limits;
mod many;
mod network;
mod probes;
mod resize;
mod saved;
mod security;
mod sidecars;
mod storage;
mod users;

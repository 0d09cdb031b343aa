//! The client side of the proxy: listeners, threads, and the life of a connection.

mod admission;
mod client;
mod connection;
mod http;
mod memory;
mod proxy_protocol;
mod request_line;
mod server;
mod socket;
mod threads;

pub use self::server::Server;
pub(crate) use self::{
    admission::Admission,
    client::{Client, OpenRequest},
    memory::{Memory, UnreadBody},
    server::Servers,
    threads::Worker,
};

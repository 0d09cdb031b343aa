//! The proxy between real clients and backends on loopback.

mod backends;
mod budget;
mod buffering;
mod drain;
mod failures;
mod faults;
mod filters;
mod fixture;
mod guards;
mod headers;
mod limits;
mod memory;
mod protocols;
mod proxy_protocol;
mod routing;
mod sites;
mod sleep;
mod timeouts;
mod tls;

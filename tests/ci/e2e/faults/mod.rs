//! A cluster under load, and with killed or missing parts.

mod commands;
mod disk;
pub mod load;
mod machine;
mod rounds;
mod traffic;

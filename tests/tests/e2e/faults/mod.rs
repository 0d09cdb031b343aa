//! A cluster under load, and with killed or missing parts.

mod disk;
mod load;
mod machine;
mod rounds;
mod traffic;

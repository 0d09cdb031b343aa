//! CustomResourceDefinitions: `naming` accepts their names and establishes them, and `cleanup` deletes the
//! objects of terminating ones.

pub mod cleanup;
mod definition;
pub mod naming;
#[cfg(test)]
mod tests;

pub use definition::Definition;

//! CustomResourceDefinitions: `naming` accepts their names and establishes them, and `cleanup` deletes their objects before they go.

pub mod cleanup;
mod definition;
pub mod naming;
#[cfg(test)]
mod tests;

pub use definition::Definition;

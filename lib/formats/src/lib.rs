//! The text formats of Kubernetes objects and of their fields. Each module reads one format, and the modules are independent.
//!
//! - [`json`] reads fields of untyped objects, and [`decode`] converts whole objects into types.
//! - [`yaml`] reads YAML as kubectl does.
//! - [`quantity`] computes with resource quantities such as `500m`.
//! - [`pattern`] matches the regular expressions of routes at a bounded cost.

pub mod decode;
pub mod json;
pub mod pattern;
pub mod quantity;
pub mod yaml;

//! The text formats of Kubernetes objects and of their fields. Each module reads one format.
//!
//! - [`json`] reads fields of untyped objects, and [`decode`] converts whole objects into types.
//! - [`go_json`] reads the documents of container tools as Go does.
//! - [`yaml`] reads YAML as kubectl does.
//! - [`quantity`] computes with resource quantities such as `500m`.
//! - [`pattern`] matches the regular expressions of routes at a bounded cost.
//! - [`text_file`] reads a small file that a person wrote.
//! - [`user_path`] resolves a path that a person typed.

pub mod decode;
pub mod go_json;
pub mod json;
pub mod pattern;
pub mod quantity;
pub mod text_file;
pub mod user_path;
pub mod yaml;

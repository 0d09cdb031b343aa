//! Custom resources in the store: `definitions` keeps the catalog in step with the CustomResourceDefinitions,
//! and `convert` moves objects between the version in which they are stored and the version of a request.

mod convert;
mod definitions;

pub(crate) use convert::Converter;
pub(super) use definitions::Definitions;

//! Facts that follow from a Pod object, for all parts of the node agent. No I/O.
//!
//! Start at [`pod`] for names and containers, [`resources`] for requests and limits, and [`NodeDirs::pod`]
//! for a pod's files.

pub mod dirs;
pub mod downward;
pub mod expand;
pub mod huge_pages;
pub mod path;
pub mod placement;
pub mod pod;
pub mod quantity;
pub mod resources;
pub mod selector;
pub mod sysctls;

pub use self::{
    dirs::{NodeDirs, PodDirs},
    resources::Capacity,
};

//! Tests that an object costs what its size suggests.
//!
//! A [`Scenario`] is a few objects that refer to each other. The harness finds their lists and maps in the
//! schemas (`lists`), grows each one and each pair with valid items (`grow`, `rules`), admits the objects
//! (`objects`), and passes them to a *driver*: a function that calls the product's code under a [`Meter`].
//! `search` compares the costs at one size and at ten times that size. If they grow much faster than the
//! size, it keeps growing the lists, and a stated limit must then refuse them before the cost exceeds a
//! budget.
//!
//! A growth is *costly*, and fails the test, if its cost exceeds the proportional one by 256 MiB or 20
//! million steps. The size of a stored object, 50,000 items and 5,000 objects count as limits. A growth that
//! admission refuses for another reason, or drops, is *invalid* and fails too: `rules.json` then needs a
//! template for its items, or the reason why the list cannot grow.
//!
//! Allocated bytes and comparisons of strings that contain a digit are always counted, which shows copies
//! and searches by name. `count-blocks` compiles the workspace again, and counts each basic block, which
//! shows any loop. Without it, a large proportional cost can hide a cheap product in the same stage, above
//! all in the controllers, which run together. Only the driver's thread is counted, and the kernel's work is
//! not.
//!
//! # Run it
//!
//! ```text
//! cargo test --workspace --lib --test growth growth::     # the sample of CI
//! export RUSTC_WORKSPACE_WRAPPER=$PWD/tests/ci/growth/count-blocks
//! SKIFF_GROWTH=all cargo test --workspace --lib --test growth growth:: -- --nocapture
//! ```
//!
//! | `SKIFF_GROWTH` | selects |
//! | --- | --- |
//! | unset | a seeded sample, and the growths that once failed |
//! | a number | the sample of that seed |
//! | `lists`, `all` | each list alone; also each pair |
//! | `Pod.spec.volumes,ConfigMap.data` | one growth, as a report names it |
//!
//! `tests/release-checks/growth` takes the same selections, and applies the objects to a rootless cluster.
//!
//! # Write a driver
//!
//! The drivers are the files named `growth.rs`. `control/api/tests/growth.rs` fails for a kind that the role
//! `admin` can write and that has none. Add `skiff-growth` to the crate's `dev-dependencies`, and a module
//! `growth` with a test:
//!
//! ```text
//! Scenario::new(20)                                  // CI tries 20 lists and 20 pairs
//!     .grow(sample("Pod"))
//!     .grow_only(sample("ConfigMap"), &["data"])
//!     .always(&["Pod.spec.containers.envFrom", "ConfigMap.data"])
//!     .check(|objects, meter| {
//!         let pod: Pod = objects.one("Pod");
//!         meter.measure("plan", || plan(&pod));
//!     });
//! ```
//!
//! The dashboard uses the counters without the harness. A check or page of it that relates objects finds them
//! with `Collection::find`, which has the indexes, and adds its objects to `dashboard/src/views/growth.yaml`.

pub mod gateway;
mod grow;
mod lists;
mod meter;
mod objects;
#[cfg(test)]
mod openapi;
mod report;
mod rules;
mod scenario;
mod search;
#[cfg(test)]
mod tests;

pub use meter::Meter;
pub use objects::{Objects, sample, samples};
pub use report::Report;
pub use rules::name;
pub use scenario::Scenario;

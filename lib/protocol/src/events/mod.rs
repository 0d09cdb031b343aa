//! The recording of Events, for the agent and the controllers.
//!
//! [`EventQueue::record`] is the main path. A [`Correlator`] decides which Events are written, and the queue
//! passes them to its caller's [`Destination`], which does the I/O.

mod correlator;
mod queue;

pub use correlator::{Correlator, Occurrence, Severity, Write};
pub use queue::{DROPPED_HELP, Destination, EventQueue, WriteError};

/// Annotation of a Warning whose writer follows the fault: the time until which the fault is taken to last
/// unless the Event is renewed, or [`ENDED`].
pub const LASTS_UNTIL: &str = "skiff.dev/lasts-until";
/// The value of [`LASTS_UNTIL`] once the fault is gone.
pub const ENDED: &str = "ended";

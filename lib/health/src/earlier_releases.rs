//! Judges a cluster whose server runs 0.5.0, and so answers 404 at [`PATH`](crate::PATH).
//!
//! Remove in the release after 0.6.0.

use jiff::Timestamp;
use serde::{Deserialize as _, Deserializer};

use crate::{Facts, Group, Health, judge};

impl Health {
    /// Judges a cluster by its answer at `/skiff/v1/members` alone.
    ///
    /// # Errors
    /// `list` does not describe a [`Group`].
    pub fn from_members<'de, D: Deserializer<'de>>(list: D, now: Timestamp) -> Result<Self, D::Error> {
        let facts = Facts {
            group: Group::deserialize(list)?,
            ..Facts::default()
        };
        Ok(judge(&facts, now))
    }
}

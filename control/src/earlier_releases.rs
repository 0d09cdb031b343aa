//! Support for the records that earlier releases stored, and for the members that run 0.5.0.

use skiff_store::format;

use crate::{members::version::Version, peers::DialError};

/// The records and join requests of release 0.1.0 have no version.
impl Default for Version {
    fn default() -> Self {
        Self {
            release: "0.1.0".into(),
            log_format: format::FIRST,
        }
    }
}

/// Whether a member refused a request for its health report because it runs 0.5.0, which has none.
///
/// Remove in the release after 0.6.0.
pub(crate) fn lacks_health_report(error: &DialError) -> bool {
    matches!(error, DialError::Refused { code: 404, .. })
}

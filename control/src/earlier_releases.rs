//! Code that exists only for the members of earlier releases.

use skiff_store::format;

use crate::members::version::Version;

/// Release 0.1.0, the only one that does not publish its version.
impl Default for Version {
    fn default() -> Self {
        Self {
            release: "0.1.0".into(),
            log_format: format::FIRST,
        }
    }
}

/// The words by which a member of release 0.4.0 or earlier recognises its removal. Refusals keep them.
pub(crate) const REMOVED_WORDS: &str = "was removed from the cluster";

/// Whether a refusal says that this member was removed. A member of release 0.4.0 or earlier sends no cause,
/// so there is only the message to go by.
pub(crate) fn reports_removal(message: &str) -> bool {
    message.contains(REMOVED_WORDS)
}

//! Code that exists only for the members and nodes of earlier releases.

/// The words by which a member of release 0.4.0 or earlier recognises its removal, so refusals must keep them.
pub(crate) const REMOVED_WORDS: &str = "was removed from the cluster";

/// Whether a refusal says that this member was removed. A member of release 0.4.0 or earlier sends no cause,
/// so there is only the message to go by.
pub(crate) fn reports_removal(message: &str) -> bool {
    message.contains(REMOVED_WORDS)
}

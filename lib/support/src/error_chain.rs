//! Prints and inspects the causes of an error. Our errors do not repeat their source, so the code that
//! handles one calls [`chain`].

use std::{error::Error, io};

/// Returns `error` and its causes in one line, outermost first, for a log line, an event or a condition.
pub fn chain(error: &dyn Error) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    let texts = causes.filter_map(|error| {
        let text = error.to_string();
        // kube's API error, and each of its wrappers, ends with a debug dump of the `Status` that is its root
        // cause.
        let root = std::iter::successors(error.source(), |&error| error.source()).last();
        root.is_none_or(|root| !text.ends_with(&format!(" ({root:?})")))
            .then_some(text)
    });
    texts.collect::<Vec<_>>().join(": ")
}

/// Returns whether `error` or one of its causes says that the disk or the user's quota is full.
pub fn is_disk_full(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |&error| error.source())
        .filter_map(|cause| cause.downcast_ref().map(io::Error::kind))
        .any(|kind| matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
}

#[cfg(test)]
mod tests {
    use std::fmt;

    use super::*;

    #[derive(Debug)]
    struct Step(&'static str, Option<Box<dyn Error>>);

    impl fmt::Display for Step {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }
    }

    impl Error for Step {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1.as_deref()
        }
    }

    #[test]
    fn causes_follow_the_error() {
        let root = Step("disk full", None);
        assert_eq!(chain(&root), "disk full");
        let error = Step("save", Some(Box::new(Step("write", Some(Box::new(root))))));
        assert_eq!(chain(&error), "save: write: disk full");
    }

    #[test]
    fn a_debug_dump_of_the_root_cause_is_left_out() {
        let dump = Step(
            "ApiError: no (Step(\"no\", None))",
            Some(Box::new(Step("no", None))),
        );
        assert_eq!(chain(&Step("create", Some(Box::new(dump)))), "create: no");
    }

    #[test]
    fn a_full_disk_is_found_among_the_causes() {
        let caused_by = |kind: io::ErrorKind| Step("save", Some(Box::new(io::Error::from(kind))));
        assert!(is_disk_full(&io::Error::from(io::ErrorKind::StorageFull)));
        assert!(is_disk_full(&caused_by(io::ErrorKind::QuotaExceeded)));
        assert!(!is_disk_full(&caused_by(io::ErrorKind::NotFound)));
    }
}

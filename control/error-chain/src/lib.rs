//! Prints an error with its causes. Our errors do not repeat their source, so the code that handles one calls [`chain`].

use std::error::Error;

/// Returns `error` and its causes in one line, outermost first, for a log line, an event or a condition.
pub fn chain(error: &dyn Error) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use std::fmt;

    use super::*;

    #[derive(Debug)]
    struct Step(&'static str, Option<Box<Step>>);

    impl fmt::Display for Step {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }
    }

    impl Error for Step {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1.as_deref().map(|source| source as _)
        }
    }

    #[test]
    fn causes_follow_the_error() {
        let root = Step("disk full", None);
        assert_eq!(chain(&root), "disk full");
        let error = Step("save", Some(Box::new(Step("write", Some(Box::new(root))))));
        assert_eq!(chain(&error), "save: write: disk full");
    }
}

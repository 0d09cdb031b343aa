//! Lets a destructor fail a test without hiding the error that the test is about to return.
//!
//! A test's fixtures are dropped after its result has been computed, so a panic in a destructor would discard
//! that result.

use std::{cell::RefCell, thread};

use anyhow::bail;

use crate::Outcome;

thread_local! {
    /// The failures that destructors have reported on this thread. It is `None` outside [`collect`].
    static FAILURES: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Fails the test that runs on this thread, once that test has returned.
///
/// # Panics
/// If the thread is not under [`collect`], and is not panicking already.
pub(crate) fn report(text: String) {
    if thread::panicking() {
        eprintln!("{text}");
        return;
    }
    FAILURES.with_borrow_mut(|failures| match failures {
        Some(failures) => failures.push(text),
        None => panic!("{text}"),
    });
}

/// Runs a test, and adds the failures that its destructors [`report`] to its outcome. A test that would be
/// skipped then fails too.
pub(crate) fn collect(test: impl FnOnce() -> Outcome) -> Outcome {
    FAILURES.set(Some(Vec::new()));
    let outcome = test();
    let failures = FAILURES.take().unwrap_or_default();
    if failures.is_empty() {
        return outcome;
    }
    let failures = failures.join("\n");
    match outcome {
        Ok(()) => bail!("{failures}"),
        Err(error) => bail!("{error:#}\n{failures}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Leaky;

    impl Drop for Leaky {
        fn drop(&mut self) {
            report("a mount is left".into());
        }
    }

    #[test]
    fn a_failed_test_shows_its_own_error_and_that_of_its_fixture() {
        let outcome = collect(|| {
            let _fixture = Leaky;
            bail!("the pod did not start")
        });
        let text = outcome.unwrap_err().to_string();
        assert_eq!(text, "the pod did not start\na mount is left");
    }

    #[test]
    fn a_fixture_fails_a_test_that_has_passed() {
        let outcome = collect(|| {
            let _fixture = Leaky;
            Ok(())
        });
        assert_eq!(outcome.unwrap_err().to_string(), "a mount is left");
    }

    #[test]
    #[should_panic(expected = "a mount is left")]
    fn a_fixture_outside_a_test_panics() {
        collect(|| Ok(())).unwrap();
        drop(Leaky);
    }
}

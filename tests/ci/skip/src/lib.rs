//! Reports skipped tests by name and the times that tests have measured, and samples the cases of slow tests.
//!
//! libtest cannot skip at run time: a test that returns early counts as passed, and its output is hidden.
//! These functions print past that capture and append to the file `SKIFF_SKIP_LOG`, which `./test` lists when
//! it finishes. `tests/lib/skip.sh` does the same for scripts.

use std::{fmt::Display, fs::OpenOptions, io::Write, time::Duration};

/// Whether `CI=true` is set.
pub fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| value == "true")
}

/// Skips the calling `#[test]` for a requirement that CI must meet, such as root or a package.
///
/// # Panics
/// In CI.
#[track_caller]
pub fn unmet(reason: impl Display) {
    assert!(!is_ci(), "cannot skip with CI=true: {reason}");
    unavailable(reason);
}

/// Skips the calling `#[test]`, in CI too, for a requirement that cannot be installed, such as a kernel
/// feature.
pub fn unavailable(reason: impl Display) {
    // libtest names each thread after its test.
    report(std::thread::current().name().unwrap_or("unnamed test"), reason);
}

/// Reports a skipped test of a custom harness.
///
/// # Panics
/// If the report cannot be written.
pub fn report(test: &str, reason: impl Display) {
    let line = format!("SKIPPED {test}: {reason}\n");
    std::io::stderr()
        .write_all(line.as_bytes())
        .expect("write to stderr");
    append("SKIFF_SKIP_LOG", &line);
}

/// Returns the seeds or kill points that a slow test tries: all of them, or every Nth if `SKIFF_SAMPLE` is N.
/// `./test` and CI sample, and the release check tries all.
///
/// # Panics
/// If that variable is not a positive number.
pub fn sample<T>(cases: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let parse = |text: String| text.parse().expect("SKIFF_SAMPLE is a positive number");
    cases.step_by(std::env::var("SKIFF_SAMPLE").map_or(1, parse))
}

/// Records how long something took, beside its goal. It never fails the test, because tests share the cores:
/// in the release check, `tests/bench/latencies` runs them one at a time, and judges the lines that this
/// appends to the file `SKIFF_TIME_LOG`. `name` must be a literal, so that the script can tell which times
/// were not measured.
///
/// # Panics
/// If the line cannot be written.
pub fn record_time(name: &str, took: Duration, goal: Duration) {
    let took = took.as_secs_f64();
    let goal = goal.as_secs_f64();
    append("SKIFF_TIME_LOG", &format!("{name} {took} {goal}\n"));
}

/// Appends a line to the file that an environment variable names, if it is set.
fn append(variable: &str, line: &str) {
    if let Some(path) = std::env::var_os(variable) {
        let log = OpenOptions::new().append(true).open(path);
        log.and_then(|mut log| log.write_all(line.as_bytes()))
            .unwrap_or_else(|error| panic!("append to {variable}: {error}"));
    }
}

//! The `main` of the end-to-end tests, which takes libtest's arguments.

use std::{
    env, fs, io,
    os::unix::process::CommandExt,
    process::{Command, ExitCode},
    thread,
    time::Instant,
};

use libtest_mimic::{Arguments, Completion, Failed, Trial};

use crate::{
    Cluster, Registry, Selection, UnmetNeed, User,
    case::Run,
    drop_failure,
    selection::{SET_VARIABLE, SelectionError, Set},
    target_dir,
    user::Program,
};

/// Runs the registered cases that the arguments and `SKIFF_TEST_SET` choose, and then stops what they shared.
///
/// # Panics
/// If a shared cluster leaves anything on the machine.
pub fn run_cases(selection: &Selection) -> ExitCode {
    if let Err(error) = adopt_path_of_test_script() {
        eprintln!("error: cannot restart with the PATH of ./test: {error}");
        return ExitCode::FAILURE;
    }
    let mut arguments = Arguments::from_args();
    if arguments.test_threads.is_none() {
        let threads = env::var("RUST_TEST_THREADS").ok();
        arguments.test_threads = threads.and_then(|threads| threads.parse().ok());
    }
    let runs = match choose(selection) {
        Ok(runs) => runs,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    };
    let trial = |run: Run| Trial::ignorable_test(run.name(), move || run_timed(run));
    let conclusion = libtest_mimic::run(&arguments, runs.into_iter().map(trial).collect());
    // The purge of one cluster may panic. The others are then dropped while the stack unwinds.
    drop((
        Cluster::take_shared(),
        Registry::take_shared(),
        Program::take_copy(),
    ));
    conclusion.exit_code()
}

/// Restarts this program if its `PATH` lacks directories that `./test` has recorded. They hold the servers
/// that `./test` unpacks instead of installing them, and without them a plain `cargo test` would skip most
/// tests.
fn adopt_path_of_test_script() -> io::Result<()> {
    let recorded = fs::read_to_string(target_dir().join("test-path")).unwrap_or_default();
    let own = env::var_os("PATH").unwrap_or_default();
    let mut folders: Vec<_> = env::split_paths(&own).collect();
    let known = folders.len();
    for folder in env::split_paths(recorded.trim_end()) {
        if folder.is_absolute() && !folders.contains(&folder) {
            folders.push(folder);
        }
    }
    if folders.len() == known {
        return Ok(());
    }
    let path = env::join_paths(folders).map_err(io::Error::other)?;
    let mut restart = Command::new(env::current_exe()?);
    Err(restart.args(env::args_os().skip(1)).env("PATH", path).exec())
}

/// Returns the chosen runs in the order in which they start.
fn choose(selection: &Selection) -> Result<Vec<Run>, SelectionError> {
    let set = env::var(SET_VARIABLE).map_or(Ok(Set::Everything), |set| set.parse())?;
    let mut runs = Run::all();
    selection.check(&runs)?;
    runs.retain(|run| selection.includes(set, *run));
    // The tests on shared clusters are short, so they come last and fill the gaps beside the long ones.
    // Sorting by the function's name mixes the modules, so that the heavy tests of one do not all run
    // together.
    runs.sort_by_key(|run| (run.is_shared(), run.user == User::Root, run.case.name));
    Ok(runs)
}

/// Runs a test, and prints its verdict and time for `tests/ci/runner`. The output of other tests cannot split
/// this line, as it can libtest-mimic's.
fn run_timed(run: Run) -> Result<Completion, Failed> {
    let begun = Instant::now();
    let result = run_on_named_thread(run);
    let verdict = match result {
        Ok(Completion::Completed) => "ok",
        Ok(_) => "skipped",
        Err(_) => "FAILED",
    };
    let seconds = begun.elapsed().as_secs_f64();
    println!("ended {} ... {verdict} <{seconds:.3}s>", run.name());
    result
}

/// Runs a test on a thread with its name, as libtest does: panics and `skiff_test_skip` report that name.
fn run_on_named_thread(run: Run) -> Result<Completion, Failed> {
    let test = thread::Builder::new()
        .name(run.name())
        .spawn(move || drop_failure::collect(|| run.execute()))?;
    let error = match test.join() {
        Ok(Ok(())) => return Ok(Completion::Completed),
        Ok(Err(error)) => error,
        Err(panic) => {
            let message = panic.downcast_ref::<String>().map(String::as_str);
            let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
            return Err(format!("panicked: {}", message.unwrap_or_default()).into());
        }
    };
    match error.downcast_ref::<UnmetNeed>() {
        Some(unmet) if skiff_test_skip::is_ci() => Err(format!("cannot skip with CI=true: {unmet}").into()),
        Some(unmet) => {
            skiff_test_skip::report(&run.name(), unmet);
            Ok(Completion::ignored())
        }
        None => Err(format!("{error:#}").into()),
    }
}

#[cfg(test)]
mod tests {
    /// This test searches the source text. Without libtest's harness, the compiler drops a `#[test]` function
    /// while it expands macros, so no lint or type ever sees it.
    #[test]
    fn no_end_to_end_test_is_declared_with_an_attribute_that_this_harness_ignores() {
        let mut grep = std::process::Command::new("grep");
        grep.args(["-rnE", "--include=*.rs", r"^\s*#\[(tokio::)?test"])
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/e2e"));
        const NO_MATCH: i32 = 1;
        crate::run(&mut grep).unwrap().fails(NO_MATCH).unwrap();
    }
}

//! `skiff oci`: the command line of runc.
//!
//! `create` leaves a process that waits at its *gate*, a socket in the container's state directory
//! (`--root/<id>/start.sock`); `start` connects to it, and learns over the same connection why the program
//! could not be executed.

mod args;
mod config;
mod console;
mod create;
mod events;
mod exec;
mod features;
#[cfg(test)]
mod fields;
mod foreground;
mod lifecycle;
mod options;
mod own_file;
mod pause;
mod query;
mod readiness;
mod shared_mounts;
mod spec;
mod spelling;
mod store;
mod sysctl;
mod update;

use std::{ffi::OsString, io, io::Write, path::Path};

pub use self::config::read_config;
use self::{
    args::{Args, Command},
    options::EarlyExit,
};
use crate::{container::exec::not_running, error::Stage};

/// Runs `skiff oci ARGS` (`args` excludes the program and `oci`) and returns the exit code. Call it before
/// starting any thread. It may re-execute the program, which must reach this call again given the same
/// arguments.
///
/// # Examples
/// A runc-compatible binary:
///
/// ```no_run
/// use std::process::ExitCode;
///
/// fn main() -> ExitCode {
///     let args: Vec<_> = std::env::args_os().skip(1).collect();
///     ExitCode::from(u8::try_from(skiff_runtime::cli::main(&args)).unwrap_or(1))
/// }
/// ```
pub fn main(args: &[OsString]) -> i32 {
    let name = name();
    let args = match Args::read(&name, args) {
        Ok(args) => args,
        Err(EarlyExit::Help(text)) => return print_line(&text).unwrap_or(1),
        Err(EarlyExit::Version) => return features::version(&name).unwrap_or(1),
        Err(EarlyExit::Usage(text)) => {
            eprintln!("{text}");
            return 1;
        }
        Err(EarlyExit::Unknown(text)) => {
            eprintln!("{text}");
            return 3;
        }
    };
    match run(&args) {
        Ok(code) => code,
        Err(e) => {
            report(&args, &e);
            // As with runc, so that callers can tell it from the process's own failure.
            if matches!(args.command, Command::Exec(_)) {
                255
            } else {
                1
            }
        }
    }
}

/// Returns the program name for messages: `runc` or `skiff-oci` when invoked through a link of that name.
fn name() -> String {
    let program = std::env::args_os().next().unwrap_or_default();
    match Path::new(&program).file_name().and_then(|name| name.to_str()) {
        Some(name) if is_runtime_name(name) => name.to_owned(),
        _ => "skiff oci".to_owned(),
    }
}

/// Whether a program of this name acts only as the runtime, for engines that need the path of one.
pub fn is_runtime_name(name: &str) -> bool {
    matches!(name, "skiff-oci" | "runc" | "crun")
}

/// Whether `args` (without the program) are a valid command of the runtime.
pub fn is_runtime_command(args: &[OsString]) -> bool {
    Args::read("", args).is_ok()
}

fn run(args: &Args) -> io::Result<i32> {
    if matches!(
        args.command,
        Command::Create(_) | Command::Run(_) | Command::Exec(_)
    ) {
        own_file::reexec_read_only()?;
    }
    let store = store::Store::new(args.root.as_deref())?;
    match &args.command {
        Command::Spec(spec) => spec::write(spec),
        Command::Create(create) => create::create(&store, create, args),
        Command::Start { id } => lifecycle::start(&store, id),
        Command::Run(run) => create::run(&store, run, args),
        Command::State { id } => query::state(&store, id),
        Command::Kill(kill) => lifecycle::kill(&store, kill),
        Command::Delete(delete) => lifecycle::delete(&store, delete, args.by_systemd()),
        Command::Pause { id } => pause::pause(&store, id),
        Command::Resume { id } => pause::resume(&store, id),
        Command::Update(update) => update::update(&store, update, args),
        Command::Events(events) => events::events(&store, events),
        Command::Unsupported => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "checkpoint and restore are not supported",
        )),
        Command::Exec(exec) => exec::exec(&store, exec, args),
        Command::List(list) => query::list(&store, list),
        Command::Ps { id, format, rest } => query::ps(&store, id, format, rest),
        Command::Features => features::features(),
    }
}

/// Prints `text` and a newline to stdout. A closed pipe is not an error.
fn print_line(text: &str) -> io::Result<i32> {
    let mut out = io::stdout().lock();
    match writeln!(out, "{text}").and_then(|()| out.flush()) {
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => Err(e),
        _ => Ok(0),
    }
}

/// Reports an error where runc does: on stderr, and in the log file, which callers read.
fn report(args: &Args, error: &io::Error) {
    let text = words(&error.to_string());
    let text = match args.command {
        Command::Create(_) => format!("{} create failed: {text}", name()),
        // The program was found but cannot be executed; runc prints this without a prefix.
        Command::Run(_) if Stage::from_error(error) == Some(Stage::Exec) => text,
        Command::Run(_) => format!("{} run failed: {text}", name()),
        Command::Exec(_) => format!("exec failed: {text}"),
        _ => text,
    };
    if args.log.is_some() {
        log_message(args, "error", &text);
    }
    if args.log.is_none() && args.log_format == "json" {
        eprintln!("{}", line(&args.log_format, "error", &text));
    } else {
        eprintln!("{text}");
    }
}

/// Rewrites errno texts in runc's spelling, which engines match on: `no such file or directory` instead of
/// `No such file or directory (os error 2)`.
fn words(text: &str) -> String {
    let mut rest = text;
    let mut plain = String::new();
    while let Some((before, after)) = rest.split_once(" (os error ") {
        let Some((number, behind)) = after.split_once(')') else {
            break;
        };
        let whole = number
            .parse()
            .map(|number| io::Error::from_raw_os_error(number).to_string())
            .unwrap_or_default();
        let sentence = whole.split(" (os error ").next().unwrap_or_default();
        match before.strip_suffix(sentence) {
            Some(start) if !sentence.is_empty() => {
                plain.push_str(start);
                let mut letters = sentence.chars();
                plain.extend(letters.next().map(|first| first.to_ascii_lowercase()));
                plain.push_str(letters.as_str());
            }
            _ => plain.push_str(before),
        }
        rest = behind;
    }
    plain + rest
}

/// Logs deviations from the configuration: to the log file or, without one, to stderr with `--debug`. Callers
/// treat other output on stderr as an error, except for one note that runc prints there too.
fn notes(args: &Args, notes: &[String]) {
    for note in notes {
        if args.log.is_some() || args.debug || note.starts_with(crate::container::AMBIENT_NOTE_PREFIX) {
            log_message(args, "warning", &words(note));
        }
    }
}

/// Logs warnings about the user's input, which are shown with or without `--debug`.
fn warn(args: &Args, warnings: &[String]) {
    for warning in warnings {
        log_message(args, "warning", warning);
    }
}

/// Logs a step with `--debug`.
fn step(args: &Args, text: impl FnOnce() -> String) {
    if args.debug {
        log_message(args, "debug", &text());
    }
}

fn log_message(args: &Args, level: &str, text: &str) {
    let line = line(&args.log_format, level, text);
    let Some(path) = &args.log else {
        eprintln!("{line}");
        return;
    };
    // A log that cannot be written must not fail the operation. Errors go to standard error as well.
    if let Ok(mut file) = std::fs::OpenOptions::new().append(true).create(true).open(path) {
        let _ = writeln!(file, "{line}");
    }
}

fn line(format: &str, level: &str, text: &str) -> String {
    let time = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    if format == "json" {
        serde_json::json!({"level": level, "msg": text, "time": time}).to_string()
    } else {
        format!("time={time:?} level={level} msg={text:?}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_the_kernel_are_written_as_runc_does() {
        let error = |number| io::Error::from_raw_os_error(number);
        assert_eq!(
            words(&format!(
                "open /x: {}: and {}.",
                error(libc::ENOENT),
                error(libc::EBUSY)
            )),
            "open /x: no such file or directory: and device or resource busy."
        );
        assert_eq!(words("no error of the kernel's"), "no error of the kernel's");
        assert_eq!(words("half (os error 2"), "half (os error 2");
    }
}

//! Collects the ends of skiff's own logs, from files and from the journal.

use std::{
    fs::File,
    io::{self, Read, Seek as _, SeekFrom},
    path::Path,
    process::{Command, Stdio},
    sync::LazyLock,
};

use anyhow::{Context as _, Result, ensure};
use regex::Regex;

use super::{Bundle, MAX_FILE_BYTES, redact};
use crate::{
    paths::Paths,
    process::ALL_ROLES,
    systemd::{self, units},
    topology::Node,
};

/// Matches skiff's log records, fatal errors and panics. Other lines may hold secrets: debug records, an
/// audit log on standard output, and the further lines of a record.
const ALLOWED: &str = r"^(?:[0-9T:.-]+Z +(?:INFO|WARN|ERROR) (?:.*: )?(?:skiff|raft)[a-z0-9_:]*: |skiff: |thread '.* (?:panicked at |has overflowed its stack$)|fatal runtime error: |memory allocation of [0-9]+ bytes failed$)";
/// Matches the words, or the status of an API error, after which a line is cut. The rest may quote an object
/// or a program's output.
const LAST_WORDS: &str =
    r" hook failed|webhook failed and is ignored|or decoded|can't be decoded| \([45][0-9]{2}\):|ApiError:";

fn collect_files(paths: &Paths, folder: &str, bundle: &mut Bundle) {
    for name in ALL_ROLES
        .iter()
        .flat_map(|role| [format!("{role}.log"), format!("{role}.log.1")])
    {
        let path = paths.logs().join(&name);
        if path.is_file() {
            bundle.add(&format!("{folder}/{name}"), tail(&path));
        }
    }
}

pub(super) fn collect(paths: &Paths, bundle: &mut Bundle) {
    collect_files(paths, "logs", bundle);
    for node in Node::others(paths) {
        collect_files(&node.paths, &format!("logs/{}", node.id), bundle);
    }
    for unit in systemd::installed(paths)
        .into_iter()
        .filter(|unit| *unit != units::PODS)
    {
        let name = unit.trim_end_matches(".service");
        bundle.add(&format!("logs/{name}.journal"), journal(name));
    }
}

fn tail(path: &Path) -> Result<String> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(MAX_FILE_BYTES as u64);
    file.seek(SeekFrom::Start(start))?;
    Ok(filter(read(file)?.lines()))
}

fn journal(identifier: &str) -> Result<String> {
    let mut child = Command::new("journalctl")
        .args([
            "--quiet",
            "--no-pager",
            "--output=cat",
            "--reverse",
            "--identifier",
            identifier,
        ])
        // The UID is needed because other users' clusters have the same identifier.
        .arg(format!("_UID={}", nix::unistd::getuid()))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .context("run journalctl")?;
    let text = child.stdout.take().map(read).transpose();
    // The program has usually exited already.
    let _ = child.kill();
    child.wait()?;
    let text = text?.unwrap_or_default();
    ensure!(
        !text.is_empty(),
        "the journal has no entries that this user may read"
    );
    Ok(filter(text.lines().rev()))
}

fn read(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.take(MAX_FILE_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn filter<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    static COMPILED: LazyLock<Regex> = LazyLock::new(|| Regex::new(ALLOWED).expect("the pattern is valid"));
    static END: LazyLock<Regex> = LazyLock::new(|| Regex::new(LAST_WORDS).expect("the pattern is valid"));
    let mut kept = String::new();
    for line in lines.filter(|line| COMPILED.is_match(line)) {
        let end = END.find(line).map_or(line.len(), |words| words.end());
        kept.push_str(&redact::text(&line[..end]));
        kept.push('\n');
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hook_output_audit_events_and_debug_records_are_left_out() {
        let lines = [
            "2026-01-01T00:00:00.1Z  INFO skiff::commands::server: serving member=1",
            "2026-01-01T00:00:00.1Z  WARN pod{name=a}: skiff_pod::lifecycle: preStop hook failed hunter2",
            "2026-01-01T00:00:00.1Z  INFO app: hunter2",
            "2026-01-01T00:00:00.1Z DEBUG skiff_api: hunter2",
            r#"{"kind":"Event","requestObject":"hunter2"}"#,
            "skiff: connect to http://me:hunter2@proxy.test",
        ];
        let kept = filter(lines.into_iter());
        assert!(kept.lines().count() == 3 && !kept.contains("hunter2"), "{kept}");
    }

    #[test]
    fn only_the_end_of_a_long_log_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!("skiff: first\n{}\nskiff: last\n", "x".repeat(MAX_FILE_BYTES));
        std::fs::write(file.path(), text).unwrap();
        assert_eq!(tail(file.path()).unwrap(), "skiff: last\n");
    }

    #[test]
    fn an_api_error_keeps_its_status_and_loses_its_message() {
        let start = r#"2026-01-01T00:00:00.1Z  WARN skiff_controllers::runner: reconcile failed error="create pods a/b: Invalid (422):"#;
        let line = format!("{start} denied request: hunter2\" failures=1");
        assert_eq!(filter(line.lines()), format!("{start}\n"));
    }

    #[test]
    fn the_reasons_for_a_crash_are_kept() {
        let log = "thread 'main' (7) has overflowed its stack\nfatal runtime error: stack overflow, aborting\nmemory allocation of 8 bytes failed\n";
        assert_eq!(filter(log.lines()), log);
    }
}

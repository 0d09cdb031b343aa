//! Standard output and output files. A closed pipe (`skiff status | head`) is not an error; a full disk is.

use std::{
    fmt::Arguments,
    fs::File,
    io::{self, BufRead as _, ErrorKind, IsTerminal as _, Write as _},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::OnceLock,
};

use anyhow::{Context as _, Result, bail};
use rustix::fs::{Mode, OFlags};
pub use skiff_support::remedy::shell_word;
use skiff_support::{
    Temporary,
    atomic_file::{directory_of, rename_synced},
    temporary,
};

/// The first write error. The caller continues: a half-done change is worse than a missing line.
static FAILURE: OnceLock<io::Error> = OnceLock::new();

/// Like `println!`, but does not panic; [`finish`] reports write errors.
macro_rules! say {
    ($($arg:tt)*) => { $crate::output::write(format_args!("{}\n", format_args!($($arg)*))) };
}

pub(crate) use say;

/// Returns the command that purges the cluster, with the clause that says what it deletes. Advice names a
/// purge only in this way, and after every harmless remedy.
pub fn purge_advice() -> String {
    let purge = skiff_support::remedy!("down --purge");
    format!("{purge}, which deletes the cluster's objects, images, keys and volumes on this machine")
}

/// Writes to standard output.
pub fn write(text: Arguments<'_>) {
    note(io::stdout().write_fmt(text));
}

fn note(written: io::Result<()>) {
    if let Err(error) = written
        && error.kind() != ErrorKind::BrokenPipe
    {
        let _ = FAILURE.set(error);
    }
}

/// Fails if a write to standard output failed.
pub fn finish() -> Result<()> {
    note(io::stdout().flush());
    match FAILURE.get() {
        Some(error) => {
            Err(io::Error::new(error.kind(), error.to_string())).context("write to standard output")
        }
        None => Ok(()),
    }
}

/// Returns the exit code with which the program ends. An error is printed after `prefix`, with its causes.
pub fn conclude(prefix: &str, result: Result<i32>) -> ExitCode {
    match result {
        Ok(code) => ExitCode::from(u8::try_from(code).unwrap_or(1)),
        Err(error) => {
            eprintln!("{prefix}: {}", error_chain(&error));
            ExitCode::FAILURE
        }
    }
}

/// Formats an error with its causes. An API error is shown as its message, because kube's own text dumps the
/// whole `Status`.
pub fn error_chain(error: &anyhow::Error) -> String {
    let text = skiff_support::chain(error.as_ref());
    match error.chain().find_map(|cause| cause.downcast_ref()) {
        Some(kube::Error::Api(status)) => text.replace(&status.to_string(), &status.message),
        _ => text,
    }
}

/// Says how to address this process's cluster, if a text from a server advises a command. A server does not
/// know how the user has selected it, so its commands lack those flags.
pub fn note_program(text: &str) {
    let program = skiff_support::remedy::program();
    let has_own_remedy = text.contains(program);
    if text.contains("`skiff ") && !has_own_remedy {
        eprintln!("skiff: for this cluster, begin each advised command with `{program}`");
    }
}

/// Formats a number of bytes.
pub fn amount(bytes: u64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1000.0 && unit + 1 < units.len() {
        value /= 1000.0;
        unit += 1;
    }
    if unit == 0 {
        format!("{bytes} B")
    } else {
        format!("{value:.1} {}", units[unit])
    }
}

/// Replaces the characters with which an object's text could control a terminal, or reorder its line.
pub fn printable(text: &str) -> String {
    text.replace(
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'),
        " ",
    )
}

/// Formats rows as lines with aligned columns.
pub fn aligned<const N: usize>(rows: &[[String; N]]) -> Vec<String> {
    aligned_with(rows, 2, 0)
}

/// Aligns columns that have `gap` spaces between them, and are at least `min_width` wide with that gap.
pub fn aligned_with(rows: &[impl AsRef<[String]>], gap: usize, min_width: usize) -> Vec<String> {
    let mut widths = Vec::new();
    for row in rows.iter().map(AsRef::as_ref) {
        widths.resize(widths.len().max(row.len()), min_width);
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (cell.chars().count() + gap).max(*width);
        }
    }
    let line = |row: &[String]| {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:width$}"));
        String::from_iter(cells).trim_end().to_owned()
    };
    rows.iter().map(AsRef::as_ref).map(line).collect()
}

/// Asks a yes-or-no question on the terminal. The default is no.
pub fn confirm(question: &str) -> Result<bool> {
    let mut input = io::stdin().lock();
    if !input.is_terminal() {
        bail!("cannot prompt for confirmation; pass --yes to continue");
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    input.read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Asks for confirmation before a change, and fails unless the user agrees.
pub fn confirm_change(question: &str) -> Result<()> {
    anyhow::ensure!(confirm(question)?, "nothing was changed");
    Ok(())
}

/// Resolves the symlinks in the path of a regular file, which need not exist yet. `hint` ends the error for
/// any other file type.
pub fn regular_file(file: &Path, hint: &str) -> Result<PathBuf> {
    match file.metadata() {
        Ok(known) if !known.is_file() => {
            bail!("{file:?} is not a regular file: {hint}")
        }
        Err(error) if error.kind() == ErrorKind::NotFound && !file.is_symlink() => Ok(file.to_owned()),
        _ => file.canonicalize().with_context(|| format!("write {file:?}")),
    }
}

/// Writes a private file that replaces `target` only when `write` has succeeded and the content is on disk.
/// The file has no name until then, so a killed process leaves no part of it, unless the filesystem lacks
/// `O_TMPFILE`. `write` may also read the file.
pub fn save<T>(target: &Path, write: impl FnOnce(&mut File) -> Result<T>) -> Result<T> {
    let failed = || format!("write {target:?}");
    let dir = directory_of(target);
    // This frees the space of a killed writer before the new file needs its own.
    temporary::sweep(dir);
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    // Any other cause of a failure is reported by the second attempt.
    let Ok(mut file) = rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR).map(File::from) else {
        let mut named = Temporary::file(dir, 0o600).with_context(failed)?;
        let result = write(named.as_file_mut())?;
        named.as_file_mut().sync_all().with_context(failed)?;
        rename_synced(named.path(), target).with_context(failed)?;
        return Ok(result);
    };
    let result = write(&mut file)?;
    file.sync_all().with_context(failed)?;
    let published = match temporary::link(&file, target) {
        Ok(()) => File::open(dir).and_then(|dir| dir.sync_all()),
        // A link cannot replace a file, so the complete file gets a temporary name first.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            Temporary::name(dir, &file).and_then(|named| rename_synced(named.path(), target))
        }
        Err(error) => Err(error),
    };
    published.with_context(failed)?;
    Ok(result)
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Write as _, os::unix::fs::PermissionsExt as _};

    #[test]
    fn a_file_replaces_its_target_only_when_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("target");
        fs::write(&target, "old").unwrap();
        for (is_complete, content) in [(false, "old"), (true, "new")] {
            let saved = super::save(&target, |file| {
                file.write_all(b"new")?;
                anyhow::ensure!(is_complete);
                Ok(())
            });
            assert_eq!(saved.is_ok(), is_complete);
            assert_eq!(fs::read_to_string(&target).unwrap(), content);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        }
        assert_eq!(target.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn an_api_error_is_shown_as_its_message() {
        let status = kube::core::Status::failure("no quorum", "ServiceUnavailable");
        let error = anyhow::Error::from(kube::Error::Api(Box::new(status))).context("list nodes");
        assert_eq!(super::error_chain(&error), "list nodes: no quorum");
    }
}

//! Environment variables from a file in an emptyDir volume (`fileKeyRef`).
//! Source: Kubernetes, "Define Environment Variable Values Using An Init Container".

use std::{
    fs::File,
    io::{self, Read as _},
    os::fd::AsFd as _,
    path::Path,
};

use k8s_openapi::api::core::v1::FileKeySelector;
use rustix::fs::{Mode, OFlags};

/// The largest file that is read.
const MAX_BYTES: u64 = 1 << 20;

const BLANKS: [char; 2] = [' ', '\t'];

/// The reason that a `fileKeyRef` has no value. The text never quotes the file, which may hold secrets.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("couldn't read env file {path:?} of volume {volume:?}")]
    Read {
        path: String,
        volume: String,
        source: io::Error,
    },
    #[error("couldn't parse env file {path:?} of volume {volume:?}")]
    Parse {
        path: String,
        volume: String,
        source: SyntaxError,
    },
    #[error("environment variable key {key:?} not found in file {path:?} of volume {volume:?}")]
    MissingKey {
        key: String,
        path: String,
        volume: String,
    },
}

/// A malformed line, numbered from 1.
#[derive(Debug, thiserror::Error)]
#[error("line {line} is not of the form NAME='value'")]
pub(crate) struct SyntaxError {
    line: usize,
}

/// Returns the value that `selector` names in the volume at `volume`, or `None` if it is optional and
/// missing.
pub(super) fn value(volume: &Path, selector: &FileKeySelector) -> Result<Option<String>, Error> {
    let FileKeySelector {
        key,
        path,
        volume_name,
        ..
    } = selector;
    let optional = selector.optional == Some(true);
    let text = match read(volume, path) {
        Err(error) if optional && error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|source| Error::Read {
            path: path.clone(),
            volume: volume_name.clone(),
            source,
        })?,
    };
    let found = find(&text, key).map_err(|source| Error::Parse {
        path: path.clone(),
        volume: volume_name.clone(),
        source,
    })?;
    match found {
        None if !optional => Err(Error::MissingKey {
            key: key.clone(),
            path: path.clone(),
            volume: volume_name.clone(),
        }),
        value => Ok(value),
    }
}

/// The pod controls the volume, so symlinks resolve inside it and a FIFO must not block us.
fn read(volume: &Path, path: &str) -> io::Result<String> {
    let root = File::open(volume)?;
    let found = skiff_sys::path::open_in_root(root.as_fd(), Path::new(path), OFlags::PATH, Mode::empty())?;
    let found = File::from(found);
    let metadata = found.metadata()?;
    if !metadata.is_file() || metadata.len() > MAX_BYTES {
        return Err(io::Error::other("not a regular file of at most 1 MiB"));
    }
    let mut bytes = Vec::new();
    let pinned = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&found));
    File::open(pinned)?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the first value of `key` in lines of the form `NAME='value'`. A value is literal and may span
/// lines.
fn find(text: &str, key: &str) -> Result<Option<String>, SyntaxError> {
    let is_comment = |text: &str| text.trim_start_matches(BLANKS).starts_with('#');
    let is_blank = |text: &str| text.trim_start_matches(BLANKS).is_empty();
    let ends_line =
        |rest: &str| rest.is_empty() || rest.starts_with(BLANKS) && (is_blank(rest) || is_comment(rest));
    let mut lines = text.lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        if is_blank(line) || is_comment(line) {
            continue;
        }
        let malformed = || SyntaxError { line: number };
        let (name, rest) = line
            .trim_start_matches(BLANKS)
            .split_once('=')
            .ok_or_else(malformed)?;
        let mut value = String::new();
        let after = match rest.strip_prefix('\'') {
            None => rest,
            Some(mut quoted) => loop {
                if let Some((last, after)) = quoted.split_once('\'') {
                    value.push_str(last);
                    break after;
                }
                value.extend([quoted, "\n"]);
                quoted = lines.next().ok_or_else(malformed)?.0;
            },
        };
        if name.is_empty() || name.ends_with(BLANKS) || !ends_line(after) {
            return Err(malformed());
        }
        if name == key {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_single_quoted_and_literal() {
        let text = "# comment\n\n  A='x $B \\n' # comment\r\nB='1\nA=\"2\"'\nC= # empty\nA='second'";
        for (key, value) in [
            ("A", Some("x $B \\n")),
            ("B", Some("1\nA=\"2\"")),
            ("C", Some("")),
            ("D", None),
        ] {
            assert_eq!(find(text, key).unwrap().as_deref(), value, "{key}");
        }
        for line in [
            "A", "A=secret", "A = 'x'", "A= 'x'", "='x'", "A='x", "A='x'y", "A='x'#", "A=\"x\"",
        ] {
            let error = find(&format!("\n{line}"), "A").unwrap_err();
            assert_eq!(error.to_string(), "line 2 is not of the form NAME='value'");
        }
    }

    #[test]
    fn only_regular_files_inside_the_volume_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        let outside = dir.path().join("outside");
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(&outside, "A='outside'").unwrap();
        std::fs::write(volume.join("env"), "A='inside'").unwrap();
        std::fs::write(volume.join("other"), "B=''").unwrap();
        File::create(volume.join("large"))
            .unwrap()
            .set_len(MAX_BYTES + 1)
            .unwrap();
        std::os::unix::fs::symlink(&outside, volume.join("link")).unwrap();
        nix::unistd::mkfifo(&volume.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let get = |path: &str, optional| {
            let selector = FileKeySelector {
                key: "A".into(),
                optional: Some(optional),
                path: path.into(),
                volume_name: "v".into(),
            };
            value(&volume, &selector)
        };
        assert_eq!(get("./env", false).unwrap(), Some("inside".into()));
        for missing in ["link", "absent", "other"] {
            assert_eq!(get(missing, true).unwrap(), None);
            assert!(get(missing, false).is_err());
        }
        assert!(get("fifo", true).is_err() && get("large", true).is_err());
    }
}

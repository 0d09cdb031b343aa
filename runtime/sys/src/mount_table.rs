//! Reads the mount table of a process. Source: proc_pid_mountinfo(5).
//!
//! The table is not text: a mount point can have any name, and pods and removable disks choose such names.

use std::{
    ffi::OsString,
    fs, io,
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
    path::{Path, PathBuf},
};

use rustix::io::Errno;

/// The mount table of the calling thread.
pub const OWN: &str = "/proc/thread-self/mountinfo";

/// One line of a mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The mount's ID, as statx(2) reports it.
    pub id: u64,
    /// The directory of the filesystem that is mounted.
    pub root: PathBuf,
    /// The mount point, relative to the root of the process.
    pub point: PathBuf,
    /// Whether the mount is in a peer group.
    pub is_shared: bool,
    /// The type of the filesystem.
    pub fs_type: OsString,
    /// The device, or another name that was given to mount(2).
    pub source: OsString,
    /// The options of the filesystem, separated by commas, with the kernel's escapes.
    pub options: OsString,
}

impl Mount {
    /// Whether the filesystem has this option.
    pub fn has_option(&self, option: &str) -> bool {
        let mut options = self.options.as_bytes().split(|byte| *byte == b',');
        options.any(|found| found == option.as_bytes())
    }

    /// Whether `text` occurs in the mount's paths, source or options.
    pub fn mentions(&self, text: &str) -> bool {
        let fields = [
            self.root.as_os_str(),
            self.point.as_os_str(),
            &self.source,
            &self.options,
        ];
        fields.iter().any(|field| field.to_string_lossy().contains(text))
    }
}

/// Returns the mounts of the calling thread, in the kernel's order.
///
/// # Errors
/// Any error from the kernel, and those of [`parse`].
pub fn own() -> io::Result<Vec<Mount>> {
    parse(&fs::read(OWN)?)
}

/// Returns a process that has a mount for which `is_wanted` holds.
///
/// # Errors
/// Fails if the table of a running process cannot be read, because that process may have such a mount.
pub fn find_process(is_wanted: impl Fn(&Mount) -> bool) -> io::Result<Option<i32>> {
    find_process_in(Path::new("/proc"), is_wanted)
}

fn find_process_in(proc: &Path, is_wanted: impl Fn(&Mount) -> bool) -> io::Result<Option<i32>> {
    for entry in fs::read_dir(proc)? {
        let entry = entry?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        let path = entry.path().join("mountinfo");
        match fs::read(&path).and_then(|table| parse(&table)) {
            Ok(mounts) if mounts.iter().any(&is_wanted) => return Ok(Some(pid)),
            Ok(_) => {}
            Err(error) => match Errno::from_io_error(&error) {
                // The process has exited. A zombie gives EINVAL.
                Some(Errno::NOENT | Errno::SRCH | Errno::INVAL) => {}
                // The option `hidepid` gives EPERM for a process that the caller may not trace. That is never
                // one of its containers, because it owns their user namespace.
                Some(Errno::PERM) => {}
                _ => return Err(io::Error::new(error.kind(), format!("read {path:?}: {error}"))),
            },
        }
    }
    Ok(None)
}

/// Parses the content of a `mountinfo` file.
///
/// # Errors
/// `InvalidData` if a line lacks a field.
pub fn parse(table: &[u8]) -> io::Result<Vec<Mount>> {
    let invalid = |line: &[u8]| {
        let message = format!("invalid line in the mount table: {}", line.escape_ascii());
        io::Error::new(io::ErrorKind::InvalidData, message)
    };
    let lines = table.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    lines
        .map(|line| parse_line(line).ok_or_else(|| invalid(line)))
        .collect()
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let is_space = |byte: &u8| *byte == b' ';
    let separator = line.windows(3).position(|window| window == b" - ")?;
    let mut mount_fields = line[..separator].split(is_space);
    // Some filesystems do not escape the spaces in their options.
    let mut filesystem_fields = line[separator + 3..].splitn(3, is_space);
    Some(Mount {
        id: str::from_utf8(mount_fields.next()?).ok()?.parse().ok()?,
        root: unescape(mount_fields.nth(2)?).into(),
        point: unescape(mount_fields.next()?).into(),
        is_shared: mount_fields.any(|field| field.starts_with(b"shared:")),
        fs_type: unescape(filesystem_fields.next()?),
        source: unescape(filesystem_fields.next()?),
        options: OsString::from_vec(filesystem_fields.next()?.to_vec()),
    })
}

/// Decodes the octal escapes, such as `\040`, in a field of a mount table or of fstab(5).
pub fn unescape(mut field: &[u8]) -> OsString {
    let mut bytes = Vec::with_capacity(field.len());
    loop {
        field = match field {
            [
                b'\\',
                high @ b'0'..=b'3',
                middle @ b'0'..=b'7',
                low @ b'0'..=b'7',
                rest @ ..,
            ] => {
                bytes.push((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
            [] => return OsString::from_vec(bytes),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[u8] = b"12 1 8:1 / / rw master:2 shared:1 - overlay 0123abcd rw,lowerdir=/l\n\
        13 12 0:2 /a /caf\xe9\\040\\134040 rw master:1 - 9p shared:/x rw,path=C:\\Program Files\n\
        14 12 0:3 / /empty rw - tmpfs  rw\n";

    #[test]
    fn names_are_bytes_and_only_optional_fields_mark_a_shared_mount() {
        let mounts = parse(TABLE).unwrap();
        let shared: Vec<_> = mounts.iter().map(|mount| (mount.id, mount.is_shared)).collect();
        assert_eq!(shared, [(12, true), (13, false), (14, false)]);
        assert_eq!(mounts[1].root, Path::new("/a"));
        assert_eq!(mounts[1].point.as_os_str().as_bytes(), b"/caf\xe9 \\040");
        assert!(mounts[1].has_option("path=C:\\Program Files"));
        assert!(mounts[2].source.is_empty());
        assert!(!own().unwrap().is_empty());
    }

    #[test]
    fn an_exited_process_is_skipped_and_an_unreadable_table_is_an_error() {
        let proc = std::env::temp_dir().join(format!("skiff-mount-table-{}", std::process::id()));
        let table = proc.join("7/mountinfo");
        fs::create_dir_all(proc.join("7")).unwrap();
        let find =
            || find_process_in(&proc, |mount| mount.mentions("0123abcd")).map_err(|error| error.kind());
        let exited = find();
        fs::write(&table, TABLE).unwrap();
        let running = find();
        fs::write(&table, "12 1 8:1 /").unwrap();
        let truncated = find();
        crate::tree::remove(&proc).unwrap();
        assert_eq!(exited, Ok(None));
        assert_eq!(running, Ok(Some(7)));
        assert_eq!(truncated, Err(io::ErrorKind::InvalidData));
        assert_eq!(find(), Err(io::ErrorKind::NotFound));
    }
}

//! Takes the binary out of the file that the user names.

use std::{
    fs::File,
    io::{BufReader, Read, Seek as _},
    os::unix::fs::FileExt as _,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, bail, ensure};
use flate2::read::MultiGzDecoder;
use regex::bytes::Regex;
use sha2::{Digest as _, Sha256};
use skiff_image::tar_reader::{Dialect, Reader};

use crate::upgrade::protocol::{MARK, MAX_BINARY_BYTES};

/// The limit on the unpacked size of a package, which also has `skiff-oci` and the manual.
const MAX_PACKAGE_BYTES: u64 = 2 * MAX_BINARY_BYTES;

/// The binary of the new release for one architecture.
pub struct Binary {
    pub bytes: Vec<u8>,
    pub architecture: &'static str,
    pub digest: String,
}

impl Binary {
    /// Opens a binary, or a package with one. The content tells the format, because downloads get renamed.
    pub fn open(path: &Path) -> Result<Self> {
        Self::extract(path).with_context(|| format!("read {path:?}"))
    }

    fn extract(path: &Path) -> Result<Self> {
        ensure!(path.metadata()?.is_file(), "it is not a regular file");
        let given = File::open(path)?;
        let mut magic = [0; 4];
        given.read_at(&mut magic, 0)?;
        let mut file = match magic {
            [0x7f, b'E', b'L', b'F'] => given,
            [0x1f, 0x8b, ..] => find_in_tar(MultiGzDecoder::new(given))
                .context("the archive is incomplete or damaged, or no release")?,
            [b'!', b'<', b'a', b'r'] => unpack(given, "dpkg-deb", &["--fsys-tarfile", "-"])?,
            [0xed, 0xab, 0xee, 0xdb] => unpack(given, "rpm2archive", &["--nocompression", "-"])?,
            _ => bail!("it is neither a binary for Linux, nor a .tar.gz, .deb or .rpm"),
        };
        ensure!(
            file.metadata()?.len() <= MAX_BINARY_BYTES,
            "the binary is larger than {MAX_BINARY_BYTES} bytes"
        );
        let mut bytes = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut bytes)?;
        let header = bytes.first_chunk().context("the binary is truncated")?;
        // Source: elf(5), `EI_CLASS`, `EI_DATA` and `e_machine`.
        let architecture = match header[..20] {
            [0x7f, b'E', b'L', b'F', 2, 1, .., 0x3e, 0] => "x86_64",
            [0x7f, b'E', b'L', b'F', 2, 1, .., 0xb7, 0] => "aarch64",
            _ => bail!("the binary is not for x86_64 or aarch64"),
        };
        ensure!(bytes.len() as u64 >= elf_end(header)?, "the binary is truncated");
        ensure!(
            Regex::new(MARK)?.is_match(&bytes),
            "it is not skiff 0.6.0 or later"
        );
        Ok(Self {
            digest: hex::encode(Sha256::digest(&bytes)),
            bytes,
            architecture,
        })
    }
}

/// Returns the end of the section headers, which are the last part of a binary. An interrupted download may
/// run well enough to pass a machine's check. Source: elf(5), `e_shoff`, `e_shentsize` and `e_shnum`.
fn elf_end(header: &[u8; 64]) -> Result<u64> {
    let offset = u64::from_le_bytes(header[40..48].try_into()?);
    let [size, count] = [58, 60].map(|at| u64::from(u16::from_le_bytes([header[at], header[at + 1]])));
    Ok(offset.saturating_add(size * count))
}

/// Finds the binary in the tar archive into which `program` turns a package.
fn unpack(package: File, program: &str, arguments: &[&str]) -> Result<File> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(package)
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| {
            format!("run {program}; without it, give the release's .tar.gz, which has the same binary")
        })?;
    let found = find_in_tar(child.stdout.take().context("read the archive")?);
    let status = child.wait()?;
    let found = found?;
    ensure!(status.success(), "{program} has failed ({status})");
    Ok(found)
}

/// Copies `bin/skiff` into a file without a name. Reads the whole stream, so that its checksum is verified.
fn find_in_tar(stream: impl Read) -> Result<File> {
    let mut archive = Reader::new(BufReader::new(stream.take(MAX_PACKAGE_BYTES)), Dialect::Volume);
    let mut found = None;
    while let Some(entry) = archive.next_entry()? {
        if entry.kind.is_file() && entry.path.ends_with(b"/bin/skiff") {
            ensure!(found.is_none(), "the archive has several files bin/skiff");
            archive.copy_content(found.insert(tempfile::tempfile()?))?;
        }
    }
    found.context("the archive has no file bin/skiff")
}

#[cfg(test)]
mod tests {
    use flate2::{Compression, write::GzEncoder};

    use super::*;

    fn elf(machine: u8) -> Vec<u8> {
        let mut bytes = b"\x7fELF\x02\x01".to_vec();
        bytes.resize(64, 0);
        bytes.extend(MARK.as_bytes());
        bytes.resize(128, 0);
        for (at, value) in [(18, machine), (40, 64), (58, 64), (60, 1)] {
            bytes[at] = value;
        }
        bytes
    }

    fn tarball(name: &str, content: &[u8]) -> Vec<u8> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        archive.append_data(&mut header, name, content).unwrap();
        archive.into_inner().unwrap().finish().unwrap()
    }

    fn open(content: &[u8]) -> Result<Binary> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, content)?;
        Binary::open(file.path())
    }

    #[test]
    fn a_binary_and_its_tarball_are_the_same_release() {
        for (machine, architecture) in [(0x3e, "x86_64"), (0xb7, "aarch64")] {
            let plain = open(&elf(machine)).unwrap();
            let packed = open(&tarball("skiff-1/bin/skiff", &elf(machine))).unwrap();
            assert_eq!([plain.architecture, packed.architecture], [architecture; 2]);
            assert_eq!(plain.digest, packed.digest);
        }
    }

    #[test]
    fn every_interrupted_download_is_refused() {
        for whole in [elf(0x3e), tarball("skiff-1/bin/skiff", &elf(0x3e))] {
            for length in 0..whole.len() {
                assert!(open(&whole[..length]).is_err(), "{length} of {}", whole.len());
            }
        }
    }

    #[test]
    fn another_file_is_refused_with_the_cause() {
        for (content, cause) in [
            (b"<html>Not Found".to_vec(), "neither a binary"),
            (std::fs::read("/bin/true").unwrap(), "not skiff 0.6.0"),
            (elf(0x28), "not for x86_64"),
            (tarball("skiff-1/bin/skiff-oci", &elf(0x3e)), "no file bin/skiff"),
        ] {
            let error = format!("{:#}", open(&content).err().unwrap());
            assert!(error.contains(cause), "{error}");
        }
    }
}

//! The stream in which an agent sends the archive of a volume to a command.
//!
//! A command on the node writes the volume's name and a newline to [`SOCKET`]. An administrator elsewhere
//! requests [`archive_path`] from a server. Both get a run of [`Frame`]s, each as a type byte, the length of
//! its payload in four bytes, most significant first, and the payload.

use std::io::{self, ErrorKind, Read};

/// The name of the socket in the agent's run directory.
pub const SOCKET: &str = "export.sock";
/// The start of the paths on a server. A node's name follows it, and then the path on that node.
pub const SERVER_PREFIX: &str = "/skiff/v1/exports/";
/// The first segment of the paths on a node's transfer stream.
pub const SUBJECT: &str = "exports";
/// The last segment of the path of an archive.
pub const ARCHIVE: &str = "archive";
/// The longest payload.
pub const MAX_PAYLOAD_BYTES: usize = 256 << 10;

/// Returns the path on a server of a volume's description, which is `null` if the node lacks its files.
pub fn description_path(node: &str, volume: &str) -> String {
    format!("{SERVER_PREFIX}{node}/{volume}")
}

/// Returns the path on a server of a volume's archive.
pub fn archive_path(node: &str, volume: &str) -> String {
    format!("{}/{ARCHIVE}", description_path(node, volume))
}

/// A piece of the stream. One that ends without one of the last five frames is broken.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame {
    /// The next bytes of the archive, which lacks its end marker. An empty frame shows that the agent lives.
    Data(Vec<u8>),
    /// A warning about a file.
    Warning(String),
    /// The archive has the files as they were at one instant.
    Complete,
    /// The archive has the files of one instant, but lacks the data that the warnings have named.
    Incomplete,
    /// The archive has ended, but pods may have written while it was read, for this reason.
    Inconsistent(String),
    /// The node lacks the volume's files. No data precedes this frame.
    Missing,
    /// The archive is cut short, for this reason.
    Failed(String),
}

impl Frame {
    /// Returns the frame's bytes. The payload must not exceed [`MAX_PAYLOAD_BYTES`].
    pub fn encode(&self) -> Vec<u8> {
        let (kind, payload) = match self {
            Self::Data(data) => (b'd', &data[..]),
            Self::Warning(text) => (b'w', text.as_bytes()),
            Self::Complete => (b'c', &[][..]),
            Self::Incomplete => (b'p', &[][..]),
            Self::Inconsistent(text) => (b'i', text.as_bytes()),
            Self::Missing => (b'm', &[][..]),
            Self::Failed(text) => (b'f', text.as_bytes()),
        };
        [&[kind][..], &(payload.len() as u32).to_be_bytes(), payload].concat()
    }

    /// Reads the next frame.
    ///
    /// # Errors
    /// Those of the stream, `UnexpectedEof` at its end, and `InvalidData` for anything but a frame.
    pub fn read(stream: &mut impl Read) -> io::Result<Self> {
        let mut head = [0; 5];
        stream.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let length = u32::from_be_bytes(length) as usize;
        if length > MAX_PAYLOAD_BYTES {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length];
        stream.read_exact(&mut payload)?;
        let text = || String::from_utf8_lossy(&payload).into_owned();
        Ok(match kind {
            b'd' => Self::Data(payload),
            b'w' => Self::Warning(text()),
            b'c' => Self::Complete,
            b'p' => Self::Incomplete,
            b'i' => Self::Inconsistent(text()),
            b'm' => Self::Missing,
            b'f' => Self::Failed(text()),
            _ => return Err(ErrorKind::InvalidData.into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_read_as_it_was_written_and_never_from_a_part() {
        for frame in [
            Frame::Data(vec![0, 1, 2]),
            Frame::Data(Vec::new()),
            Frame::Warning("a".into()),
            Frame::Complete,
            Frame::Incomplete,
            Frame::Inconsistent("b".into()),
            Frame::Missing,
            Frame::Failed("c".into()),
        ] {
            let bytes = frame.encode();
            assert_eq!(Frame::read(&mut &bytes[..]).unwrap(), frame);
            assert!((0..bytes.len()).all(|length| Frame::read(&mut &bytes[..length]).is_err()));
        }
        let error = Frame::read(&mut &b"d\xff\xff\xff\xff"[..]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    }
}

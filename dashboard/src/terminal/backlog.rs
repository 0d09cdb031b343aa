//! Output that waits for the emulator. A flood loses its older part here, because if it queued in the
//! sockets, it would go on long after Ctrl-C.

use bytes::{Buf as _, BytesMut};

use super::screen::SKIPPED;

const MAX_BYTES: usize = 512 << 10;

#[derive(Default)]
pub struct Backlog {
    bytes: BytesMut,
    has_gap: bool,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub fn push(&mut self, output: &[u8]) {
        self.bytes.extend_from_slice(output);
        if self.bytes.len() > MAX_BYTES {
            self.bytes.advance(self.bytes.len() - MAX_BYTES / 4);
            self.has_gap = true;
        }
    }

    /// Takes up to 64 bytes, or the notice that output was skipped.
    pub fn pop(&mut self) -> BytesMut {
        if std::mem::take(&mut self.has_gap) {
            return format!("\x1b[m\r\n{SKIPPED}\r\n").as_str().into();
        }
        self.bytes.split_to(self.bytes.len().min(64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_keeps_its_end_and_says_so() {
        let mut backlog = Backlog::default();
        backlog.push(&vec![b'y'; MAX_BYTES]);
        backlog.push(b"$");
        assert!(String::from_utf8_lossy(&backlog.pop()).contains(SKIPPED));
        assert!(backlog.bytes.len() < MAX_BYTES && backlog.bytes.ends_with(b"y$"));
    }
}

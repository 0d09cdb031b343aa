//! D-Bus: the input as systemd's messages, and as a string in a well-formed reply.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "../../../runtime/src/cgroup/bus.rs"]
mod bus;
#[path = "../../../runtime/src/error.rs"]
mod error;

use std::{io::Write as _, net::Shutdown, os::unix::net::UnixStream};

use bus::Manager;

libfuzzer_sys::fuzz_target!(|data: &[u8]| check(data));

fn check(data: &[u8]) {
    with_peer(data, drop);
    with_peer(&[b"OK\r\n", data].concat(), |mut manager| {
        let _ = manager.control_group();
        let _ = manager.stop("a.scope");
    });
    let text = String::from_utf8_lossy(data);
    let read = with_peer(&[b"OK\r\n", &reply(&text)[..]].concat(), |mut manager| {
        manager.control_group()
    });
    assert_eq!(read.unwrap().unwrap(), text);
}

/// Calls `talk` with a manager whose peer sends `input` and then nothing more, unless the handshake fails.
fn with_peer<T>(input: &[u8], talk: impl FnOnce(Manager) -> T) -> Option<T> {
    let (ours, mut peer) = UnixStream::pair().unwrap();
    peer.write_all(input).unwrap();
    peer.shutdown(Shutdown::Write).unwrap();
    Manager::handshake(ours, false).ok().map(talk)
}

/// The reply to the first call: a variant that holds a string.
fn reply(text: &str) -> Vec<u8> {
    let number = |number: usize| (number as u32).to_ne_bytes();
    let order = if cfg!(target_endian = "little") {
        b'l'
    } else {
        b'B'
    };
    let body = [b"\x01s\0\0", &number(text.len()), text.as_bytes(), b"\0"].concat();
    let header = [
        [order, 2, 0, 1],
        number(body.len()),
        number(7),
        number(8),
        *b"\x05\x01u\0",
        number(1),
    ];
    [header.as_flattened(), &body].concat()
}

#[cfg(not(feature = "libfuzzer"))]
fn main() {
    skiff_fuzz::replay(check);
}

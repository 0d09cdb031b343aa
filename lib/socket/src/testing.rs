//! Sockets for tests. The relay's tests include this file too.

use std::io;

use socket2::{SockFilter, Socket};
use tokio::net::{TcpListener, TcpStream};

pub(crate) async fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = listener.local_addr().unwrap();
    let (one, accepted) = tokio::join!(TcpStream::connect(to), listener.accept());
    (one.unwrap(), accepted.unwrap().0)
}

/// Drops all packets to a socket, with a BPF_RET of zero bytes. Reports a skip and returns false where the
/// kernel lets only root do that.
pub(crate) fn cut_off(socket: &Socket) -> bool {
    match socket.attach_filter(&[SockFilter::new(6, 0, 0, 0)]) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            skiff_test_skip::unmet("this kernel lets only root attach a filter to a TCP socket");
            false
        }
        done => {
            done.unwrap();
            true
        }
    }
}

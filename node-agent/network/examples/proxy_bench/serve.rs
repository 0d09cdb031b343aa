//! Servers that cost as little as a server can: threads that block, each with one connection at a time.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket},
    sync::Arc,
    thread,
};

use anyhow::Result;
use tokio::io::AsyncReadExt as _;

use crate::{Kind, SECOND};

/// Connections served at once, per kind.
const THREADS: usize = 80;

/// Starts all servers of the calling process's network namespace; ends with stdin.
pub fn run() -> Result<()> {
    start(Kind::Sink, |stream| {
        let mut buffer = vec![0; 256 * 1024];
        while stream.read(&mut buffer)? > 0 {}
        Ok(())
    })?;
    start(Kind::Echo, |stream| {
        let mut buffer = [0; 4096];
        loop {
            match stream.read(&mut buffer)? {
                0 => return Ok(()),
                count => stream.write_all(&buffer[..count])?,
            }
        }
    })?;
    start(Kind::Http, |stream| {
        let mut buffer = [0; 4096];
        // A request of the load generators comes in one piece.
        while stream.read(&mut buffer)? > 0 {
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 13\r\n\r\nHello, world\n")?;
        }
        Ok(())
    })?;
    for port in ports(Kind::Udp) {
        echo_datagrams(port)?;
    }
    let idle = TcpListener::bind((Ipv4Addr::UNSPECIFIED, Kind::Idle as u16))?;
    idle.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    thread::spawn(move || runtime.block_on(keep_idle(idle)));
    println!("ready");
    io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}

/// Keeps each connection until its client closes it. Half-closed connections would use up the proxy's
/// descriptors.
async fn keep_idle(listener: TcpListener) -> io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    loop {
        let (mut stream, _) = listener.accept().await?;
        tokio::spawn(async move { stream.read_u8().await });
    }
}

fn ports(kind: Kind) -> [u16; 2] {
    [kind as u16, kind as u16 + SECOND]
}

fn echo_datagrams(port: u16) -> io::Result<()> {
    let socket = Arc::new(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?);
    for _ in 0..4 {
        let socket = Arc::clone(&socket);
        thread::spawn(move || {
            let mut buffer = [0; 2048];
            loop {
                if let Ok((count, from)) = socket.recv_from(&mut buffer) {
                    let _ = socket.send_to(&buffer[..count], from);
                }
            }
        });
    }
    Ok(())
}

fn start(kind: Kind, serve: fn(&mut TcpStream) -> io::Result<()>) -> Result<()> {
    ports(kind).into_iter().try_for_each(|port| listen(port, serve))
}

fn listen(port: u16, serve: fn(&mut TcpStream) -> io::Result<()>) -> Result<()> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&std::net::SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)).into())?;
    socket.listen(4096)?;
    let listener = Arc::new(TcpListener::from(socket));
    for _ in 0..THREADS {
        let listener = Arc::clone(&listener);
        thread::Builder::new().stack_size(512 * 1024).spawn(move || {
            while let Ok((mut stream, _)) = listener.accept() {
                let _ = stream.set_nodelay(true);
                let _ = serve(&mut stream);
            }
        })?;
    }
    Ok(())
}

//! The addresses and lifetimes of services' listeners.

use std::{mem::MaybeUninit, os::fd::OwnedFd};

use rustix::{
    event::{PollFd, PollFlags},
    net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags},
};
use skiff_netns_proxy::{PortDecision, PortGuard, Reserved, netns::Locality};
use tokio::{io::Interest, net::UnixDatagram};

use super::*;

#[tokio::test]
async fn without_backends_a_service_is_refused_and_established_connections_stay() -> Result<()> {
    let proxy = proxy()?;
    let to = service_address();
    proxy.set(service(to, Protocol::Tcp, Vec::new())).await?;
    ensure!(ask(to).await.unwrap_err().kind() == io::ErrorKind::ConnectionRefused);
    let (address, _) = backend(1).await?;
    proxy.set(service(to, Protocol::Tcp, ready(&[address]))).await?;
    let mut stream = TcpStream::connect(to).await?;
    ensure!(stream.read_u8().await? == 1);
    for gone in [true, false] {
        if gone {
            proxy.set(service(to, Protocol::Tcp, Vec::new())).await?;
        } else {
            proxy.remove("default/web").await;
        }
        ensure!(ask(to).await.unwrap_err().kind() == io::ErrorKind::ConnectionRefused);
        stream.write_u8(9).await?;
        ensure!(timeout(SOON, stream.read_u8()).await?? == 9);
    }
    ensure!(
        !proxy.metrics().await.into_text().contains("default/web"),
        "a service that is gone leaves no metrics"
    );
    Ok(())
}

#[tokio::test]
async fn a_taken_port_is_named_and_the_other_ports_work() -> Result<()> {
    let proxy = proxy()?;
    let to = service_address();
    let taken = TcpListener::bind((to.ip(), 0)).await?;
    let (address, _) = backend(1).await?;
    let mut web = service(to, Protocol::Tcp, ready(&[address]));
    let port = taken.local_addr()?.port();
    web.ports.insert(
        0,
        Port {
            name: "taken".into(),
            port,
            ..web.ports[0].clone()
        },
    );
    let error = proxy.set(web.clone()).await.unwrap_err();
    ensure!(error.address == taken.local_addr()? && error.source.kind() == io::ErrorKind::AddrInUse);
    ensure!(ask(to).await? == 1);
    drop(taken);
    proxy.set(web).await?;
    ensure!(
        ask((to.ip(), port).into()).await? == 1,
        "set again, it is tried again"
    );
    Ok(())
}

#[tokio::test]
async fn an_outside_address_may_come_after_the_service() -> Result<()> {
    let proxy = proxy()?;
    let (backend, _) = backend(4).await?;
    let to = service_address();
    let mut web = service(to, Protocol::Tcp, ready(&[backend]));
    // The first external address is from the documentation range, so no host has it. The other one is local.
    let here = address();
    web.external = vec!["192.0.2.33".parse()?, here.into()];
    proxy.set(web.clone()).await?;
    ensure!(ask((here, to.port()).into()).await? == 4);
    web.external.clear();
    proxy.set(web).await?;
    ensure!(ask((here, to.port()).into()).await.is_err());
    ensure!(ask(to).await? == 4);
    Ok(())
}

#[tokio::test]
async fn listeners_follow_readiness() -> Result<()> {
    let proxy = proxy()?;
    let (backend, _) = backend(6).await?;
    let to = service_address();
    let mut times = Vec::new();
    for _ in 0..20 {
        let begun = Instant::now();
        proxy.set(service(to, Protocol::Tcp, ready(&[backend]))).await?;
        ensure!(ask(to).await? == 6);
        proxy.set(service(to, Protocol::Tcp, Vec::new())).await?;
        ensure!(ask(to).await.unwrap_err().kind() == io::ErrorKind::ConnectionRefused);
        times.push(begun.elapsed());
    }
    // There and back again, with an exchange in between. A busy machine may hold up some of them.
    times.sort_unstable();
    skiff_test_skip::record_time(
        "listener-opens-and-closes",
        times[times.len() / 2],
        Duration::from_millis(200),
    );
    Ok(())
}

/// Receives a message as the keeper: the text and the descriptor.
async fn kept(keeper: &UnixDatagram) -> Result<(String, OwnedFd)> {
    let receive = || {
        let mut text = [0; 256];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut buffers = [io::IoSliceMut::new(&mut text)];
        let length = rustix::net::recvmsg(keeper, &mut buffers, &mut control, RecvFlags::empty())?.bytes;
        let descriptors = control.drain().filter_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut received) => received.next(),
            _ => None,
        });
        let socket = descriptors.last().ok_or(io::ErrorKind::InvalidData)?;
        Ok((String::from_utf8_lossy(&text[..length]).into_owned(), socket))
    };
    Ok(timeout(SOON, keeper.async_io(Interest::READABLE, receive)).await??)
}

#[tokio::test]
async fn listeners_are_handed_over_with_who_waits_and_closed_for_all_who_have_them() -> Result<()> {
    let here = Namespace::current("test")?;
    let name = here.id()?.to_string();
    let wanted = service_address();
    let unwanted = service_address();
    let (from, to) = UnixDatagram::pair()?;
    let mut found = Vec::new();
    for address in [wanted, unwanted] {
        found.push((name.clone(), OwnedFd::from(here.tcp_listener(address).await?)));
    }
    let copies: Vec<OwnedFd> = found
        .iter()
        .map(|(_, socket)| socket.try_clone())
        .collect::<io::Result<_>>()?;
    let mut waits = TcpStream::connect(wanted).await?;
    let handover = Handover {
        found,
        keeper: Some(to.into_std()?),
    };
    let proxy = proxy_after(Arc::new(LocalDialer(here)), handover)?;
    let (backend, _) = backend(1).await?;
    proxy
        .set(service(wanted, Protocol::Tcp, ready(&[backend])))
        .await?;
    ensure!(timeout(SOON, waits.read_u8()).await?? == 1);

    tokio::time::pause();
    proxy.close_unwanted().await;
    tokio::time::resume();
    ensure!(ask(unwanted).await.unwrap_err().kind() == io::ErrorKind::ConnectionRefused);
    proxy.set(service(wanted, Protocol::Tcp, Vec::new())).await?;
    ensure!(ask(wanted).await.unwrap_err().kind() == io::ErrorKind::ConnectionRefused);
    drop(copies);

    // A new socket is stored until it is closed, which its keeper sees.
    proxy
        .set(service(wanted, Protocol::Tcp, ready(&[backend])))
        .await?;
    let (text, socket) = kept(&from).await?;
    let golden = include_str!("../golden/v1/handover-message.txt");
    ensure!(text == golden.replace("NAMESPACE_INODE", &name), "{text}");
    let hung_up = || -> Result<bool> {
        let mut polled = [PollFd::new(&socket, PollFlags::empty())];
        rustix::event::poll(&mut polled, Some(&rustix::time::Timespec::default()))?;
        Ok(polled[0].revents().contains(PollFlags::HUP))
    };
    ensure!(!hung_up()?);
    proxy.remove("default/web").await;
    ensure!(hung_up()?);
    ensure!(ask(wanted).await.unwrap_err().kind() == io::ErrorKind::ConnectionRefused);
    // The socket's address is free for the next listener, even while others hold the socket.
    proxy
        .set(service(wanted, Protocol::Tcp, ready(&[backend])))
        .await?;
    ensure!(ask(wanted).await? == 1);
    Ok(())
}

/// Gives every listener on the host the same decision.
struct Uniform(parking_lot::Mutex<PortDecision>);

impl PortGuard for Uniform {
    fn rule(&self, _: &str, _: Protocol, _: SocketAddr) -> PortDecision {
        self.0.lock().clone()
    }
}

#[tokio::test]
async fn a_reserved_port_is_closed_and_stays_closed_while_the_cluster_address_works() -> Result<()> {
    let proxy = proxy()?;
    let to = service_address();
    let external = service_address();
    let mut web = service(to, Protocol::Tcp, ready(&[backend(1).await?.0]));
    web.external = vec![external.ip()];
    let guard = Arc::new(Uniform(PortDecision::Omitted.into()));
    let start = std::time::Instant::now();
    proxy.set_guard(guard.clone());
    proxy.set(web.clone()).await?;
    ensure!(!proxy.may_have_accepted(external, start));
    *guard.0.lock() = PortDecision::Granted;
    proxy.set(web.clone()).await?;
    ensure!(ask(external).await? == 1);
    ensure!(proxy.may_have_accepted(external, std::time::Instant::now()));
    *guard.0.lock() = PortDecision::Refused(Reserved {
        owner: "the test".into(),
    });
    proxy.close_revoked().await;
    ensure!(proxy.may_have_accepted(external, start));
    ensure!(!proxy.may_have_accepted(external, std::time::Instant::now()));
    let error = proxy.set(web).await.unwrap_err();
    ensure!(error.address == external && error.source.to_string() == "the port is reserved for the test");
    ensure!(ask(external).await.unwrap_err().kind() == io::ErrorKind::ConnectionRefused);
    ensure!(
        proxy
            .host_listener("server", external, Locality::Assigned, &[])
            .await
            .is_err()
    );
    ensure!(ask(to).await? == 1);
    Ok(())
}

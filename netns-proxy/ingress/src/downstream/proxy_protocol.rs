//! Reads the header by which a trusted proxy names the client of a connection. Source: HAProxy's "The PROXY
//! protocol", versions 1 and 2.
//!
//! The header is mandatory for a trusted proxy. If it were optional, a client could write its own through a
//! proxy that sends none.
//!
//! The address in the header is treated like the source of a connection. It is refused if it is forged, and
//! its `X-Forwarded-*` headers are kept only if it is trusted too. With `LOCAL` or `UNKNOWN`, as in health
//! checks, the trusted proxy itself is the client.

use std::{io, net::IpAddr, sync::Once};

use proxy_header::{ParseConfig, Protocol, ProxyHeader};
use skiff_netns_proxy::relay::abort;
use skiff_socket::budget::{Holder, Permit};
use tokio::{io::AsyncReadExt as _, net::TcpStream, time::timeout};
use tracing::warn;

use super::{admission::PER_CONNECTION, server::Signals};
use crate::Shared;

/// The limit on a header with its extensions. Without extensions, a header has at most 232 bytes.
const MAX_BYTES: usize = 4096;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("read the PROXY protocol header")]
    Read(#[from] io::Error),
    #[error("the connection does not begin with a PROXY protocol header for TCP")]
    Invalid,
    #[error("the PROXY protocol header has more than {MAX_BYTES} bytes")]
    TooLong,
    #[error("no PROXY protocol header arrived in time")]
    Late,
}

/// Reads the header of a connection from the trusted proxy `remote`, whose `permit` covers the wait. Returns
/// the client's address, and a permit from the client's own share.
pub(super) async fn accept(
    proxy: &Shared,
    signals: &Signals,
    stream: &mut TcpStream,
    remote: IpAddr,
    permit: Permit,
) -> io::Result<(IpAddr, Permit)> {
    let read = tokio::select! {
        read = timeout(proxy.config.timeouts.proxy_header, read(stream)) => read.unwrap_or(Err(Error::Late)),
        () = signals.cut.cancelled() => return Err(io::ErrorKind::ConnectionAborted.into()),
    };
    let client = match read {
        Ok(Some(client)) => client,
        // The proxy speaks for itself, as in a health check.
        Ok(None) => return Ok((remote, permit)),
        // A health check may close its connection without sending anything.
        Err(Error::Read(error)) => return Err(error),
        Err(error) => {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| warn!(%remote, %error, "refusing a trusted proxy; further refusals are logged at debug level"));
            return Err(io::Error::other(error));
        }
    };
    if proxy.connector.is_forged(client) {
        abort(stream);
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    drop(permit);
    match proxy.admission.admit(Holder::outside(client), PER_CONNECTION) {
        Ok(permit) => Ok((client, permit)),
        Err(error) => {
            proxy.shed.add();
            abort(stream);
            Err(error.into())
        }
    }
}

/// Returns the address in the header, or `None` for `LOCAL` and `UNKNOWN`. The bytes after the header stay in
/// the socket.
async fn read(stream: &mut TcpStream) -> Result<Option<IpAddr>, Error> {
    let config = ParseConfig {
        include_tlvs: false,
        ..ParseConfig::default()
    };
    let mut buffer = [0; MAX_BYTES];
    let mut taken = 0;
    while taken < MAX_BYTES {
        let seen = match stream.peek(&mut buffer[taken..]).await? {
            0 => return Err(Error::Read(io::ErrorKind::UnexpectedEof.into())),
            count => taken + count,
        };
        let (addresses, length) = match ProxyHeader::parse(&buffer[..seen], config) {
            Ok((header, length)) => (header.proxied_address().cloned(), length),
            Err(proxy_header::Error::BufferTooShort) => {
                // These bytes are taken, so that the next peek waits for new ones.
                stream.read_exact(&mut buffer[taken..seen]).await?;
                taken = seen;
                continue;
            }
            Err(_) => return Err(Error::Invalid),
        };
        let rest = buffer.get_mut(taken..length).ok_or(Error::Invalid)?;
        stream.read_exact(rest).await?;
        return match addresses {
            Some(addresses) if addresses.protocol != Protocol::Stream => Err(Error::Invalid),
            _ => Ok(addresses.map(|addresses| addresses.source.ip().to_canonical())),
        };
    }
    Err(Error::TooLong)
}

//! Runs rustls's handshake on a socket, and takes the traffic keys from it.

use std::{io, sync::Arc};

use rustls::{
    ClientConfig, CommonState, ContentType, Error, InvalidMessage, ProtocolVersion, ServerConfig,
    client::UnbufferedClientConnection,
    pki_types::{CertificateDer, ServerName},
    server::UnbufferedServerConnection,
    unbuffered::{ConnectionState, EncodeError, EncodeTlsData, UnbufferedConnectionCommon, UnbufferedStatus},
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::{
    TlsConnection, invalid,
    key::{HEADER_BYTES, KeySchedule, record_length},
};

/// The limit on the records of one incomplete handshake message.
const MAX_INCOMING_BYTES: usize = 64 * 1024;

/// The function `process_tls_records`, which rustls defines separately for clients and for servers.
type Process<Side> =
    for<'c, 'i> fn(&'c mut UnbufferedConnectionCommon<Side>, &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Side>;

/// The results of a handshake besides its keys.
#[derive(Debug)]
pub(super) struct Negotiated {
    pub protocol: Option<Vec<u8>>,
    pub certificate: Option<CertificateDer<'static>>,
}

impl Negotiated {
    fn of(tls: &CommonState) -> Result<Self, Error> {
        if tls.protocol_version() != Some(ProtocolVersion::TLSv1_3) {
            return Err(rustls::PeerIncompatible::SupportedVersionsExtensionRequired.into());
        }
        Ok(Self {
            protocol: tls.alpn_protocol().map(<[u8]>::to_vec),
            certificate: tls.peer_certificates().and_then(<[_]>::first).cloned(),
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsConnection<S> {
    /// Completes the handshake as the client. `config` must enable secret extraction.
    pub async fn connect(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        mut socket: S,
    ) -> io::Result<Self> {
        let mut tls = UnbufferedClientConnection::new(config, name).map_err(invalid)?;
        let negotiated = run(&mut socket, &mut *tls, |tls, bytes| {
            tls.process_tls_records(bytes)
        })
        .await?;
        let (secrets, schedule) = tls.dangerous_into_kernel_connection().map_err(invalid)?;
        Self::new(socket, negotiated, secrets, KeySchedule::Client(schedule)).map_err(invalid)
    }

    /// Completes the handshake as the server. `config` must enable secret extraction, and send no session tickets.
    pub async fn accept(config: Arc<ServerConfig>, mut socket: S) -> io::Result<Self> {
        let mut tls = UnbufferedServerConnection::new(config).map_err(invalid)?;
        let negotiated = run(&mut socket, &mut *tls, |tls, bytes| {
            tls.process_tls_records(bytes)
        })
        .await?;
        let (secrets, schedule) = tls.dangerous_into_kernel_connection().map_err(invalid)?;
        Self::new(socket, negotiated, secrets, KeySchedule::Server(schedule)).map_err(invalid)
    }
}

/// Gives rustls one record at a time, so that it sees none that follows the handshake.
async fn run<Side>(
    socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    tls: &mut UnbufferedConnectionCommon<Side>,
    process: Process<Side>,
) -> io::Result<Negotiated> {
    let mut incoming = Vec::new();
    loop {
        let mut outgoing = Vec::new();
        let advanced = advance(tls, process, &mut incoming, &mut outgoing);
        // After an error, `outgoing` has the alert that tells the peer the reason.
        let written = socket.write_all(&outgoing).await;
        advanced.map_err(invalid)?;
        written?;
        socket.flush().await?;
        if !tls.is_handshaking() {
            return Negotiated::of(tls).map_err(invalid);
        }
        read_record(socket, &mut incoming).await?;
    }
}

/// Lets rustls process `incoming`, and collects the records that it wants to send.
fn advance<Side>(
    tls: &mut UnbufferedConnectionCommon<Side>,
    process: Process<Side>,
    incoming: &mut Vec<u8>,
    outgoing: &mut Vec<u8>,
) -> Result<(), Error> {
    let mut outcome = None;
    loop {
        let UnbufferedStatus { discard, state } = process(tls, incoming);
        match state {
            Ok(ConnectionState::EncodeTlsData(record)) => encode(record, outgoing)?,
            Ok(ConnectionState::TransmitTlsData(flight)) => flight.done(),
            Ok(ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_)) => {
                outcome.get_or_insert(Ok(()));
            }
            Ok(_) => return Err(Error::HandshakeNotComplete),
            Err(error) => outcome = Some(Err(error)),
        }
        incoming.drain(..discard);
        if !tls.wants_write()
            && let Some(outcome) = outcome
        {
            return outcome;
        }
    }
}

fn encode<Side>(mut record: EncodeTlsData<'_, Side>, outgoing: &mut Vec<u8>) -> Result<(), Error> {
    let start = outgoing.len();
    if let Err(EncodeError::InsufficientSize(size)) = record.encode(&mut []) {
        outgoing.resize(start + size.required_size, 0);
    }
    record
        .encode(&mut outgoing[start..])
        .map_err(|_| Error::EncryptError)?;
    Ok(())
}

async fn read_record(socket: &mut (impl AsyncRead + Unpin), incoming: &mut Vec<u8>) -> io::Result<()> {
    let mut header = [0; HEADER_BYTES];
    socket.read_exact(&mut header).await?;
    // A client of another protocol would never send the length that its first bytes seem to announce.
    if matches!(header[0].into(), ContentType::Unknown(_)) {
        return Err(invalid(InvalidMessage::InvalidContentType.into()));
    }
    let end = incoming.len() + record_length(&header).map_err(invalid)?;
    if end > MAX_INCOMING_BYTES {
        return Err(invalid(InvalidMessage::HandshakePayloadTooLarge.into()));
    }
    incoming.extend(header);
    let start = incoming.len();
    incoming.resize(end, 0);
    socket.read_exact(&mut incoming[start..]).await?;
    Ok(())
}

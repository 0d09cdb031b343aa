//! The traffic keys of a connection, and the protection of one record (RFC 8446, sections 5.2 to 5.5).

use ring::aead::{self, Aad, LessSafeKey, UnboundKey};
use rustls::{
    ConnectionTrafficSecrets, ContentType, Error,
    client::ClientConnectionData,
    crypto::cipher::{Iv, Nonce, make_tls13_aad},
    kernel::KernelConnection,
    server::ServerConnectionData,
};

pub(super) const HEADER_BYTES: usize = 5;
const TAG_BYTES: usize = 16;
/// The bytes that a record adds to its content: the header, the content type and the tag.
pub(super) const OVERHEAD_BYTES: usize = HEADER_BYTES + 1 + TAG_BYTES;
pub(super) const MAX_CONTENT_BYTES: usize = 1 << 14;
/// The longest record that a peer may send.
const MAX_RECORD_BYTES: usize = HEADER_BYTES + MAX_CONTENT_BYTES + 256;

/// Returns the length of the record that has this header, the header included.
pub(super) fn record_length(header: &[u8; HEADER_BYTES]) -> Result<usize, Error> {
    let length = HEADER_BYTES + usize::from(u16::from_be_bytes([header[3], header[4]]));
    if length > MAX_RECORD_BYTES {
        return Err(Error::PeerSentOversizedRecord);
    }
    Ok(length)
}

/// The part of a rustls connection that derives the next keys.
pub(super) enum KeySchedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

impl KeySchedule {
    pub fn next_for_sending(&mut self) -> Result<TrafficKey, Error> {
        TrafficKey::new(match self {
            Self::Client(client) => client.update_tx_secret()?,
            Self::Server(server) => server.update_tx_secret()?,
        })
    }

    pub fn next_for_receiving(&mut self) -> Result<TrafficKey, Error> {
        TrafficKey::new(match self {
            Self::Client(client) => client.update_rx_secret()?,
            Self::Server(server) => server.update_rx_secret()?,
        })
    }
}

/// The key of one direction. It cannot be cloned and counts every use, so no nonce is used twice.
pub(super) struct TrafficKey {
    key: LessSafeKey,
    iv: Iv,
    sequence: u64,
}

impl TrafficKey {
    pub fn new((sequence, secrets): (u64, ConnectionTrafficSecrets)) -> Result<Self, Error> {
        let (algorithm, key, iv) = match secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&aead::AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&aead::AES_256_GCM, key, iv),
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => (&aead::CHACHA20_POLY1305, key, iv),
            _ => return Err(Error::EncryptError),
        };
        let key = UnboundKey::new(algorithm, key.as_ref()).map_err(|_| Error::EncryptError)?;
        Ok(Self {
            key: LessSafeKey::new(key),
            iv,
            sequence,
        })
    }

    /// Returns the number of records that this key has protected.
    pub fn records(&self) -> u64 {
        self.sequence
    }

    fn next_nonce(&mut self) -> Option<aead::Nonce> {
        let nonce = Nonce::new(&self.iv, self.sequence);
        self.sequence = self.sequence.checked_add(1)?;
        Some(aead::Nonce::assume_unique_for_key(nonce.0))
    }

    /// Makes a record of the `length` bytes that `buffer` has at [`HEADER_BYTES`], and returns the record's length.
    pub fn seal(&mut self, kind: ContentType, buffer: &mut [u8], length: usize) -> Result<usize, Error> {
        let (header, body) = buffer[..length + OVERHEAD_BYTES].split_at_mut(HEADER_BYTES);
        header.copy_from_slice(&make_tls13_aad(body.len()));
        let (inner, tag) = body.split_at_mut(length + 1);
        inner[length] = kind.into();
        let nonce = self.next_nonce().ok_or(Error::EncryptError)?;
        let sealed = self
            .key
            .seal_in_place_separate_tag(nonce, Aad::from(header), inner);
        tag.copy_from_slice(sealed.map_err(|_| Error::EncryptError)?.as_ref());
        Ok(length + OVERHEAD_BYTES)
    }

    /// Authenticates and decrypts a whole record. Returns its type and its content, which starts at [`HEADER_BYTES`].
    pub fn open<'a>(&mut self, record: &'a mut [u8]) -> Result<(ContentType, &'a [u8]), Error> {
        let (header, body) = record.split_at_mut(HEADER_BYTES);
        let nonce = self.next_nonce().ok_or(Error::DecryptError)?;
        let opened = self.key.open_in_place(nonce, Aad::from(header), body);
        let inner = opened.map_err(|_| Error::DecryptError)?;
        if inner.len() > MAX_CONTENT_BYTES + 1 {
            return Err(Error::PeerSentOversizedRecord);
        }
        // Zeros after the type are padding.
        let length = inner.iter().rposition(|byte| *byte != 0);
        let length = length.ok_or(rustls::PeerMisbehaved::IllegalTlsInnerPlaintext)?;
        Ok((inner[length].into(), &inner[..length]))
    }
}

//! The records of a pax header. Each is `LENGTH KEY=VALUE\n`, and its length counts the whole record.

use std::io;

use rustix::fs::Timespec;

use super::invalid;

const NANOS: i128 = 1_000_000_000;

/// The well-formed records of one pax header.
pub struct Records(Vec<u8>);

impl Records {
    pub(super) fn parse(bytes: Vec<u8>) -> io::Result<Self> {
        let mut rest = &bytes[..];
        while rest.first().is_some_and(|byte| *byte != 0) {
            take_record(&mut rest).ok_or_else(damaged)?;
        }
        Ok(Self(bytes))
    }

    /// Returns a key's last value, unless that is empty.
    pub fn get(&self, key: &str) -> Option<&[u8]> {
        let (_, value) = self.below(key).filter(|(rest, _)| rest.is_empty()).last()?;
        (!value.is_empty()).then_some(value)
    }

    /// Yields the keys that start with `prefix`, with the prefix removed, and their values.
    pub fn below<'a>(&'a self, prefix: &str) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || take_record(&mut rest))
            .filter_map(move |(key, value)| Some((key.strip_prefix(prefix.as_bytes())?, value)))
    }
}

/// Splits the first record off `bytes`, and returns its key and value.
fn take_record<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let length = decimal(cut(bytes, b' ')?.0).ok()?.try_into().ok()?;
    let record = bytes.split_off(..length)?.strip_suffix(b"\n")?;
    let (_length, pair) = cut(record, b' ')?;
    cut(pair, b'=')
}

/// Parses `[-]SECONDS[.FRACTION]`.
pub(super) fn time(text: &[u8]) -> io::Result<Timespec> {
    let (sign, text) = text.strip_prefix(b"-").map_or((1, text), |rest| (-1, rest));
    let (seconds, fraction) = cut(text, b'.').unwrap_or((text, b""));
    let fraction = decimal(&[fraction, b"000000000"].concat()[..9])?;
    let nanos = sign * (i128::from(decimal(seconds)?) * NANOS + i128::from(fraction));
    Ok(Timespec {
        tv_sec: nanos.div_euclid(NANOS).try_into().map_err(|_| damaged())?,
        tv_nsec: nanos.rem_euclid(NANOS) as _,
    })
}

pub(super) fn decimal(text: &[u8]) -> io::Result<u64> {
    str::from_utf8(text)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(damaged)
}

fn cut(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let index = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..index], &bytes[index + 1..]))
}

fn damaged() -> io::Error {
    invalid("a pax header is damaged")
}

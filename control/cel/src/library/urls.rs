//! URLs, split as Go splits them.

use std::collections::{BTreeMap, HashMap};

use cel::ExecutionError;
use cel::common::types::{CelMap, CelMapKey};
use cel::common::value::{CowVal, Val};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::opaque::Opaque;
use super::{Overload, global, method};
use crate::cost;
use crate::value::{Outcome, as_str, boolean, failure, no_overload, string, strings};

pub(super) const FUNCTIONS: &[Overload] = &[
    global("url", 1, |a| {
        let text = as_str(&*a[0])?;
        let error = || {
            failure(format!(
                "URL parse error during conversion from string: parse {text:?}: invalid URI for request"
            ))
        };
        Opaque::Url(Url::parse(text).ok_or_else(error)?).into_value()
    }),
    global("isURL", 1, |a| boolean(Url::parse(as_str(&*a[0])?).is_some())),
    method("getScheme", 0, |a| string(&url(&*a[0])?.scheme)),
    method("getHost", 0, |a| string(&url(&*a[0])?.host)),
    method("getHostname", 0, |a| {
        string(split_port(&url(&*a[0])?.host).0.trim_matches(['[', ']']))
    }),
    method("getPort", 0, |a| string(split_port(&url(&*a[0])?.host).1)),
    method("getEscapedPath", 0, |a| {
        string(utf8_percent_encode(&url(&*a[0])?.path, PATH_ESCAPES).to_string())
    }),
    method("getQuery", 0, |a| query(&url(&*a[0])?.query)),
];

fn url<'b>(value: &'b (dyn Val + '_)) -> Result<&'b Url, ExecutionError> {
    if let Opaque::Url(url) = Opaque::downcast(value)? {
        Ok(url)
    } else {
        Err(no_overload())
    }
}

const PATH_ESCAPES: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// An absolute URL or an absolute path, as Go splits it. The `url` crate would normalize the host, port and
/// path.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Url {
    scheme: String,
    host: String,
    path: String,
    query: String,
}

impl Url {
    pub(super) fn parse(text: &str) -> Option<Self> {
        if text.contains(|c: char| c.is_ascii_control()) {
            return None;
        }
        let text = text.split('#').next()?;
        let (mut rest, query) = text.split_once('?').unwrap_or((text, ""));
        let mut url = Self {
            query: query.to_owned(),
            ..Self::default()
        };
        if !rest.starts_with('/') {
            let (scheme, after) = rest.split_once(':')?;
            let is_valid = scheme
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
            if !is_valid || !scheme.starts_with(|c: char| c.is_ascii_alphabetic()) {
                return None;
            }
            url.scheme = scheme.to_ascii_lowercase();
            rest = if after.starts_with('/') { after } else { "" };
        }
        if let Some(after) = rest.strip_prefix("//") {
            let (authority, path) = after.split_at(after.find('/').unwrap_or(after.len()));
            let host = authority.rsplit('@').next()?;
            let (name, port) = split_port(host);
            let is_valid = !name.contains([' ', '\\', '^', '`', '{', '|', '}'])
                && name.starts_with('[') == name.ends_with(']');
            if !is_valid || !port.bytes().all(|digit| digit.is_ascii_digit()) {
                return None;
            }
            url.host = host.to_owned();
            rest = path;
        }
        url.path = rest.to_owned();
        let is_escape = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
        rest.split('%').skip(1).all(is_escape).then_some(url)
    }

    pub(super) fn length(&self) -> usize {
        self.scheme.len() + self.host.len() + self.path.len() + self.query.len()
    }
}

fn split_port(host: &str) -> (&str, &str) {
    host.rsplit_once(':')
        .filter(|(_, port)| !port.contains(']'))
        .unwrap_or((host, ""))
}

/// The values of each query parameter.
fn query<'b, 'v>(query: &str) -> Outcome<'b, 'v> {
    let decode = |text: &str| {
        percent_decode_str(&text.replace('+', " "))
            .decode_utf8_lossy()
            .into_owned()
    };
    let mut parameters = BTreeMap::<String, Vec<String>>::new();
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        cost::charge(4)?;
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        parameters.entry(decode(name)).or_default().push(decode(value));
    }
    let mut map: HashMap<CelMapKey<'v>, Box<dyn Val + 'v>> = HashMap::new();
    for (name, values) in parameters {
        map.insert(name.into(), strings(values)?.into_owned());
    }
    Ok(CowVal::owned(CelMap::from(map)))
}

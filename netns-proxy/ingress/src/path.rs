//! Path normalization, so that the proxy and a backend agree on which route a path is under.
//!
//! Routes are matched against the normalized path. Backends differ on whether `%2F` and `\` separate segments
//! and whether `;parameters` belong to one, so a path has a strict and a lenient [`Reading`].
//! `routing/view.rs` decides from them what a backend gets.

use std::borrow::Cow;

/// A way to interpret a normalized path.
#[derive(Clone, Copy)]
pub(crate) enum Reading {
    /// Only `/` separates segments.
    Strict,
    /// `%2F`, `\` and `%5C` do too, and `;parameters` are ignored.
    Lenient,
    /// The lenient reading with case ignored, as in Express and ASP.NET. It only keeps requests from evading
    /// an access rule.
    Folded,
}

/// Whether `path` is already normalized and equal to both of its readings. True for most requests.
pub(crate) fn is_plain(path: &str) -> bool {
    let mut previous = 0;
    path.starts_with('/')
        && path.bytes().all(|byte| {
            let starts_segment = std::mem::replace(&mut previous, byte) == b'/';
            !(matches!(byte, b'%' | b'\\' | b';') || starts_segment && matches!(byte, b'/' | b'.'))
        })
}

/// Decodes unreserved characters, merges slashes and resolves dot segments (RFC 3986, section 6.2.2).
///
/// Returns `None` for a relative path, an invalid escape, a NUL, or a `..` that only the lenient reading
/// sees.
pub(crate) fn normalize(path: &str) -> Option<String> {
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    let decoded = String::from_utf8(decode(path.strip_prefix('/')?, is_unreserved)?).ok()?;
    let mut normalized = String::with_capacity(path.len());
    let mut is_directory = false;
    for segment in decoded.split('/') {
        is_directory = matches!(segment, "" | "." | "..");
        if segment == ".." {
            normalized.truncate(normalized.rfind('/').unwrap_or(0));
        } else if !is_directory {
            normalized.extend(["/", segment]);
        }
    }
    if is_directory {
        normalized.push('/');
    }
    (!has_parent(&normalized)).then_some(normalized)
}

/// Removes `;parameters` before anything is decoded, as servlet containers do.
pub(crate) fn without_parameters(path: &str) -> String {
    let names = path
        .split('/')
        .map(|segment| segment.split(';').next().unwrap_or_default());
    names.collect::<Vec<_>>().join("/")
}

/// Whether any backend could find a `..` segment in `path`.
pub(crate) fn has_parent(path: &str) -> bool {
    read(path, Reading::Lenient)
        .split(|byte| *byte == b'/')
        .any(|segment| segment == b"..")
}

/// Whether nginx would take `path`: it is absolute, has only valid escapes and no NUL, and never climbs above
/// the root.
pub(crate) fn is_valid(path: &str) -> bool {
    let stays_inside = |decoded: Vec<u8>| {
        let step = |depth: usize, segment: &[u8]| match segment {
            b"" | b"." => Some(depth),
            b".." => depth.checked_sub(1),
            _ => Some(depth + 1),
        };
        decoded.split(|byte| *byte == b'/').try_fold(0, step).is_some()
    };
    path.starts_with('/') && decode(path, |_| true).is_some_and(stays_inside)
}

/// Whether a URL parser would take the first segment of `path` for a host, as Node.js does with `//x/admin`.
pub(crate) fn looks_like_authority(path: &str) -> bool {
    path.starts_with("//") || path.starts_with("/\\")
}

/// Returns the bytes by which a normalized path is compared with routes.
pub(crate) fn read(path: &str, reading: Reading) -> Cow<'_, [u8]> {
    let decoded = match reading {
        Reading::Strict => decode(path, |byte| !b"/%".contains(&byte)),
        Reading::Folded => Some(read(path, Reading::Lenient).to_ascii_lowercase()),
        Reading::Lenient => decode(path, |_| true).map(|decoded| {
            let mut joined = Vec::with_capacity(decoded.len());
            let mut is_directory = false;
            for segment in decoded.split(|byte| b"/\\".contains(byte)) {
                let name = segment.split(|byte| *byte == b';').next().unwrap_or_default();
                is_directory = matches!(name, b"" | b".");
                if !is_directory {
                    joined.push(b'/');
                    joined.extend(name);
                }
            }
            joined.extend(is_directory.then_some(b'/'));
            joined
        }),
    };
    decoded.map_or(Cow::Borrowed(path.as_bytes()), Cow::Owned)
}

/// Decodes the escapes of `wanted` bytes and keeps the others as they are. `None`: an invalid escape or a
/// NUL.
fn decode(text: &str, wanted: impl Fn(u8) -> bool) -> Option<Vec<u8>> {
    let mut parts = text.as_bytes().split(|byte| *byte == b'%');
    let mut decoded = parts.next()?.to_vec();
    for part in parts {
        let digit = |index: usize| char::from(*part.get(index)?).to_digit(16);
        match u8::try_from(digit(0)? * 16 + digit(1)?).ok()? {
            0 => return None,
            byte if wanted(byte) => {
                decoded.push(byte);
                decoded.extend(&part[2..]);
            }
            _ => {
                decoded.push(b'%');
                decoded.extend(part);
            }
        }
    }
    Some(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_forms_are_normalized() {
        for (path, normalized) in [
            ("/", "/"),
            ("//a///b//", "/a/b/"),
            ("/a/./b/../c", "/a/c"),
            ("/a/b/..", "/a/"),
            ("/../../a", "/a"),
            ("/a/%2e%2E/%62", "/b"),
            ("/.well-known/...", "/.well-known/..."),
            ("/a%2fb%20c;d", "/a%2fb%20c;d"),
            ("/%252e%252e/a", "/%252e%252e/a"),
        ] {
            assert_eq!(normalize(path).as_deref(), Some(normalized), "{path}");
        }
    }

    #[test]
    fn invalid_escapes_and_hidden_parents_are_refused() {
        let refused = "* /% /%2 /%+1 /%%32%65 /a%00 /a/..%2fb /a/..\\b /a%5C%2e%2e /a/..;x/b /a/..%3B/b";
        for path in refused.split(' ') {
            assert_eq!(normalize(path), None, "{path}");
        }
    }

    #[test]
    fn the_fast_path_agrees_with_normalization() {
        let pieces = ["/", ".", "a", "%2f", "%2e", "\\", ";"];
        for mut number in 0..pieces.len().pow(5) {
            let mut path = "/".to_owned();
            while number > 0 {
                path.push_str(pieces[number % pieces.len()]);
                number /= pieces.len();
            }
            let normalized = normalize(&path);
            if is_plain(&path) {
                assert_eq!(normalized.as_ref(), Some(&path));
                assert_eq!(read(&path, Reading::Strict), path.as_bytes());
                assert_eq!(read(&path, Reading::Lenient), path.as_bytes());
            }
            if let Some(once) = normalized {
                assert_eq!(normalize(&once).as_ref(), Some(&once), "{path}");
            }
        }
    }
}

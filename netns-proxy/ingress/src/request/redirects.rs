//! Corrects the URLs to which a backend redirects, as nginx's `proxy_redirect` does.

use http::{
    HeaderMap, HeaderValue,
    header::{LOCATION, REFRESH},
};

use crate::refusal::Refusal;

/// Replaces `from` at the start of the URL in `Location` and in `Refresh`. `replace` gets the parts of the
/// value before and after `from`, and returns the new value, if that is valid.
pub(super) fn correct(
    headers: &mut HeaderMap,
    from: &[u8],
    replace: impl Fn(&[u8], &[u8]) -> Result<Option<HeaderValue>, Refusal>,
) -> Result<(), Refusal> {
    const URL: &[u8] = b"url=";
    let replace_at = |value: &mut HeaderValue, start: usize| {
        let (before, url) = value.as_bytes().split_at(start);
        if let Some(rest) = url.strip_prefix(from)
            && let Some(corrected) = replace(before, rest)?
        {
            *value = corrected;
        }
        Ok(())
    };
    if let Some(location) = headers.get_mut(LOCATION) {
        replace_at(location, 0)?;
    }
    if let Some(refresh) = headers.get_mut(REFRESH) {
        let mut windows = refresh.as_bytes().windows(URL.len());
        if let Some(start) = windows.position(|window| window.eq_ignore_ascii_case(URL)) {
            replace_at(refresh, start + URL.len())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_start_of_a_url_is_replaced() {
        for (name, sent, expected) in [
            (LOCATION, "http://app:80/a?b", "https://shop.test/a?b"),
            (LOCATION, "/a?b=http://app:80/", "/a?b=http://app:80/"),
            (REFRESH, "0; URL=http://app:80/a", "0; URL=https://shop.test/a"),
            (REFRESH, "http://app:80/a", "http://app:80/a"),
        ] {
            let mut headers = HeaderMap::from_iter([(name.clone(), HeaderValue::from_static(sent))]);
            correct(&mut headers, b"http://app:80/", |before, rest| {
                Ok([before, b"https://shop.test/", rest].concat().try_into().ok())
            })
            .unwrap();
            assert_eq!(headers[name], expected);
        }
    }
}

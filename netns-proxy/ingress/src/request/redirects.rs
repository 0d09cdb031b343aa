//! Corrects the URLs to which a backend redirects, as nginx's `proxy_redirect` does.

use http::{
    HeaderMap, HeaderValue,
    header::{LOCATION, REFRESH},
};

/// Replaces `from` by `to` at the start of the URL in `Location` and in `Refresh`.
pub(super) fn correct(headers: &mut HeaderMap, from: &str, to: &str) {
    const URL: &[u8] = b"url=";
    if let Some(location) = headers.get_mut(LOCATION) {
        replace_at(location, 0, from, to);
    }
    if let Some(refresh) = headers.get_mut(REFRESH) {
        let mut windows = refresh.as_bytes().windows(URL.len());
        if let Some(start) = windows.position(|window| window.eq_ignore_ascii_case(URL)) {
            replace_at(refresh, start + URL.len(), from, to);
        }
    }
}

fn replace_at(value: &mut HeaderValue, start: usize, from: &str, to: &str) {
    let (before, url) = value.as_bytes().split_at(start);
    if let Some(rest) = url.strip_prefix(from.as_bytes())
        && let Ok(corrected) = HeaderValue::from_bytes(&[before, to.as_bytes(), rest].concat())
    {
        *value = corrected;
    }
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
            correct(&mut headers, "http://app:80/", "https://shop.test/");
            assert_eq!(headers[name], expected);
        }
    }
}

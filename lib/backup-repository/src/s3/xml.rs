//! Reads the answers of S3.

use roxmltree::{Document, Node};

/// The longest word of an error that is shown.
const MAX_WORD_CHARS: usize = 64;

fn children<'a, 'b>(parent: Node<'a, 'b>, name: &'static str) -> impl Iterator<Item = Node<'a, 'b>> {
    parent
        .children()
        .filter(move |child| child.tag_name().name() == name)
}

fn field<'a>(parent: Node<'a, '_>, name: &'static str) -> Option<&'a str> {
    children(parent, name).next()?.text()
}

/// Adds the entries of a ListObjectsV2 page, and returns the next token. Pruning trusts the list, so anything
/// unexpected gives `None`.
pub fn parse_page(xml: &[u8], found: &mut Vec<(String, u64)>) -> Option<Option<String>> {
    let document = Document::parse(str::from_utf8(xml).ok()?).ok()?;
    let page = Some(document.root_element()).filter(|root| root.tag_name().name() == "ListBucketResult")?;
    let name = |key: &str| key.trim_end_matches('/').rsplit('/').next().map(String::from);
    for object in children(page, "Contents") {
        let key = field(object, "Key")?;
        // Consoles create folders as empty objects.
        if !key.ends_with('/') {
            found.push((name(key)?, field(object, "Size")?.trim().parse().ok()?));
        }
    }
    for prefix in children(page, "CommonPrefixes").flat_map(|group| children(group, "Prefix")) {
        found.push((name(prefix.text()?)?, 0));
    }
    if !field(page, "IsTruncated")?.trim().parse::<bool>().ok()? {
        return Some(None);
    }
    Some(Some(field(page, "NextContinuationToken")?.into()))
}

/// Returns the code of an error, and the region that it names. The rest may quote the request, and so its
/// signature.
pub fn parse_error(xml: &[u8]) -> (String, Option<String>) {
    // A proxy may answer with HTML. The caller then has only the HTTP status to report.
    let document = str::from_utf8(xml)
        .ok()
        .and_then(|text| Document::parse(text).ok());
    let get = |name| field(document.as_ref()?.root_element(), name).map(word);
    (get("Code").unwrap_or_default(), get("Region"))
}

/// Returns the leading letters, digits and hyphens of a text, which are safe to show.
pub fn word(text: &str) -> String {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || *c == '-';
    text.trim()
        .chars()
        .take_while(is_plain)
        .take(MAX_WORD_CHARS)
        .collect()
}

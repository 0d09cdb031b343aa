//! `$(NAME)` references in environment variables, commands and sub-paths.

/// The size limit of an expanded environment or command line. The kernel executes nothing above 6 MiB.
pub const MAX_BYTES: usize = 8 << 20;

/// Returns how much of [`MAX_BYTES`] a service link takes.
pub fn link_bytes(name: &str, value: &str) -> usize {
    32 + name.len() + value.len()
}

/// Replaces `$(NAME)`; `$$` is a dollar sign, an unknown name stays as it is.
/// Source: Kubernetes, "Define Dependent Environment Variables".
pub fn expand(text: &str, lookup: impl Fn(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    // No reference begins after the last parenthesis, and searching there for each `$(` would be quadratic.
    let unclosed = text.len() - text.rfind(')').map_or(0, |at| at + 1);
    // Nothing can use a longer result, so the rest is left as it is.
    while out.len() <= MAX_BYTES
        && let Some(at) = rest.find('$')
    {
        out.push_str(&rest[..at]);
        let after = &rest[at + 1..];
        if let Some(tail) = after.strip_prefix('$') {
            out.push('$');
            rest = tail;
        } else if after.len() > unclosed
            && let Some((name, tail)) = after.strip_prefix('(').and_then(|inner| inner.split_once(')'))
        {
            match lookup(name) {
                Some(value) => out.push_str(&value),
                None => out.push_str(&format!("$({name})")),
            }
            rest = tail;
        } else {
            out.push('$');
            rest = after;
        }
    }
    out.push_str(rest);
    out
}

//! The cluster that `skiff agent` or `skiff server` joins, and the token, which comes from a file, the
//! environment or the command line.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};

use crate::settings::{key::settings, values::path};

/// A token has about 100 characters.
const MAX_FILE_BYTES: u64 = 4096;

settings! {
    #[derive(Default)]
    pub struct JoinArgs {
        /// Join the cluster at https://HOST:PORT (default port: 6443); needs a token, and only at the first
        /// start. The token is not stored
        #[arg(long, value_name = "URL")]
        pub join: Option<String> => Unrecorded,
        /// Join token: `skiff token` prints the one for agents, `skiff token --server` the one for servers.
        /// Shell histories and unit files keep command lines, so prefer --token-file
        #[arg(long, env = "SKIFF_TOKEN", hide_env_values = true)]
        token: Option<String> => Unrecorded,
        /// File that holds the join token; takes precedence over --token and SKIFF_TOKEN
        #[arg(long, value_name = "FILE", value_parser = path())]
        token_file: Option<PathBuf> => Unrecorded,
    }
}

impl JoinArgs {
    /// Whether a token or a token file is given.
    pub fn has_token(&self) -> bool {
        self.token.is_some() || self.token_file.is_some()
    }

    /// Returns the token. Call it only to join: users may delete the file afterwards.
    pub fn read_token(&self) -> Result<String> {
        match (&self.token_file, &self.token) {
            (Some(path), _) => read_file(path).with_context(|| format!("read the join token from {path:?}")),
            (None, Some(pasted)) => match clean(pasted) {
                token if token.is_empty() => {
                    bail!("--token or SKIFF_TOKEN is empty; set it to the output of `skiff token`")
                }
                token => Ok(token),
            },
            (None, None) => bail!("--join needs --token-file or --token"),
        }
    }
}

fn read_file(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() as u64 <= MAX_FILE_BYTES,
        "the file is larger than {MAX_FILE_BYTES} bytes; it must hold only the output of `skiff token`"
    );
    parse(&bytes)
}

/// Extracts the token from a file's content. Errors never quote the content, which may end up in a log.
fn parse(bytes: &[u8]) -> Result<String> {
    // A token is ASCII, so UTF-16, which PowerShell's `>` writes, only adds a byte order mark and the NUL
    // bytes that `clean` drops.
    let ([0xff, 0xfe, bytes @ ..] | [0xfe, 0xff, bytes @ ..] | bytes) = bytes;
    let token = clean(&String::from_utf8_lossy(bytes));
    ensure!(
        !token.is_empty(),
        "the file is empty; write the output of `skiff token` to it"
    );
    ensure!(
        token.chars().all(|c| c.is_ascii_alphanumeric() || c == ':'),
        "the file must hold only the token, as `skiff token` prints it"
    );
    Ok(token)
}

/// Removes what copying adds to a token: invisible characters, space or quotes around it, and line breaks
/// inside it.
fn clean(pasted: &str) -> String {
    let visible = pasted.replace(['\0', '\u{1a}', '\u{ad}', '\u{200b}', '\u{2060}', '\u{feff}'], "");
    let token = visible
        .trim_matches(|c: char| c.is_whitespace() || "\"'`\u{2018}\u{2019}\u{201c}\u{201d}".contains(c));
    let unwrapped: String = token.lines().map(str::trim).collect();
    // Only if the lines make up one token: a second token or a comment must not become part of the secret.
    let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match unwrapped.get(1..).and_then(|rest| rest.split_once("::")) {
        Some((pin, secret)) if is_hex(pin) && is_hex(secret) => unwrapped,
        _ => token.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_endings_and_encodings_do_not_change_the_token() {
        let utf16 = |unit: fn(u16) -> [u8; 2]| "\u{feff}Ka1::b2\r\n".encode_utf16().flat_map(unit).collect();
        let mut files: Vec<Vec<u8>> = vec![utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)];
        files.extend(["Ka1::b2", "Ka1::b2\n", "\n Ka1::b2 \r\n\r\n", "\u{feff}Ka1::b2\n"].map(Vec::from));
        files.push(b"K\0a\x001\0:\0:\0b\x002\0\n\0".into());
        for file in files {
            assert_eq!(parse(&file).unwrap(), "Ka1::b2", "{file:?}");
        }
    }

    #[test]
    fn other_content_is_refused_without_being_quoted() {
        for file in ["", "\n", "Ka::secret\nKb::secret\n", "SKIFF_TOKEN=Ka::secret"] {
            let message = parse(file.as_bytes()).unwrap_err().to_string();
            assert!(
                message.contains("skiff token") && !message.contains("secret"),
                "{message}"
            );
        }
        let endless = read_file(Path::new("/dev/zero")).unwrap_err().to_string();
        assert!(endless.contains("larger than 4096"), "{endless}");
    }

    #[test]
    fn a_pasted_token_is_cleaned_in_flag_and_file() {
        let read = |text: &str| {
            let token = Some(text.to_owned());
            let token_file = None;
            JoinArgs {
                join: None,
                token,
                token_file,
            }
            .read_token()
        };
        for text in [
            " Ka1::b2\r",
            "\"Ka1::b2\"\r\n",
            "'Ka1::b2'",
            "\u{201c}Ka1::b2\u{201d}",
            "\u{feff}Ka1::\u{200b}b2\u{a0}",
            "Ka\r\n  1::b\n2\n",
        ] {
            assert_eq!(read(text).unwrap(), "Ka1::b2", "{text:?}");
            assert_eq!(parse(text.as_bytes()).unwrap(), "Ka1::b2", "{text:?}");
        }
        assert_eq!(read("Ka1::my own-secret").unwrap(), "Ka1::my own-secret");
        assert!(read(" \r").unwrap_err().to_string().contains("is empty"));
    }

    #[test]
    fn the_file_takes_precedence() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "Kfile::1\n").unwrap();
        let args = JoinArgs {
            join: None,
            token: Some("Kflag::1".into()),
            token_file: Some(file.path().into()),
        };
        assert_eq!(args.read_token().unwrap(), "Kfile::1");
    }
}

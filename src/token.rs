//! The join token of `skiff agent` and `skiff server`: from a file, the environment or the command line.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

/// A token has about 100 characters.
const MAX_FILE_BYTES: u64 = 4096;

#[derive(Args, Clone)]
#[group(id = "join_token", multiple = true)]
pub struct JoinTokenArgs {
    /// Join token: `skiff token` prints the one for agents, `skiff token --server` the one for servers. Shell histories and
    /// unit files keep command lines, so prefer --token-file
    #[arg(long, env = "SKIFF_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// File that holds the join token; takes precedence over --token and SKIFF_TOKEN
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

impl JoinTokenArgs {
    /// Hides `--token` from `ps`, which other users and `hostPID` pods can run. Call it before any thread starts.
    pub fn mask(&self) {
        // Anything without the separator is not a secret, and could match other arguments.
        if let Some(token) = self.token.as_deref().filter(|token| token.contains("::"))
            && let Err(error) = skiff_sys::title::mask(token)
        {
            eprintln!("skiff: cannot hide --token from `ps` ({error}); use --token-file");
        }
    }

    /// Returns the token. Call it only to join: users may delete the file afterwards.
    pub fn read(&self) -> Result<String> {
        match (&self.token_file, &self.token) {
            (Some(path), _) => read_file(path).with_context(|| format!("read the join token from {path:?}")),
            (None, Some(token)) => Ok(token.clone()),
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
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        String::from_utf16_lossy(&units)
    };
    // PowerShell's `>` writes UTF-16.
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8_lossy(rest).into_owned(),
    };
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        [] => bail!("the file is empty; write the output of `skiff token` to it"),
        [token] if token.chars().all(|c| c.is_ascii_alphanumeric() || c == ':') => Ok(token.to_owned()),
        _ => bail!("the file must hold only the token, as `skiff token` prints it"),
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
    fn the_file_takes_precedence() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "Kfile::1\n").unwrap();
        let args = JoinTokenArgs {
            token: Some("Kflag::1".into()),
            token_file: Some(file.path().into()),
        };
        assert_eq!(args.read().unwrap(), "Kfile::1");
    }
}

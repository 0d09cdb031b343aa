//! The age encryption of a backup, to public keys or with a passphrase. The `age` program reads the result.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Read},
    path::Path,
};

use age::{DecryptError, Decryptor, Encryptor, IdentityFile, secrecy::SecretString};
use anyhow::{Context as _, Result, anyhow, bail, ensure};

const MAGIC: &[u8] = b"age-encryption.org/";
const MAX_KEY_FILE_BYTES: u64 = 1 << 16;
/// The most scrypt work to accept, as a power of two: 4 GiB. The default depends on this machine's speed, and
/// may be too low for a backup from a faster one.
const MAX_WORK_FACTOR: u8 = 22;

/// Returns `None` if no encryption was asked for.
pub fn encryptor(recipients: &[String], passphrase_file: Option<&Path>) -> Result<Option<Encryptor>> {
    if let Some(path) = passphrase_file {
        return Ok(Some(Encryptor::with_user_passphrase(passphrase(path)?)));
    }
    to_recipients(recipients, "--recipient")
}

/// Encrypts to the public keys that were given with `flag`; `None` if there are none.
pub fn to_recipients(keys: &[String], flag: &str) -> Result<Option<Encryptor>> {
    if keys.is_empty() {
        return Ok(None);
    }
    // The message must not quote a private key that was given by mistake.
    #[expect(
        deprecated,
        reason = "the age-keygen of current distributions makes X25519 keys"
    )]
    let parse = |text: &String| -> Option<Box<dyn age::Recipient>> {
        match text.trim().parse::<age::x25519::Recipient>() {
            Ok(key) => Some(Box::new(key)),
            Err(_) => Some(Box::new(text.trim().parse::<age::pq::Recipient>().ok()?)),
        }
    };
    let recipients: Option<Vec<_>> = keys.iter().map(parse).collect();
    let recipients = recipients
        .with_context(|| format!("{flag} takes an age public key, as `age-keygen -y` prints it"))?;
    Ok(Some(Encryptor::with_recipients(
        recipients.iter().map(AsRef::as_ref),
    )?))
}

/// Opens a backup, and decrypts it if it is encrypted.
pub fn open(
    file: &Path,
    identity_file: Option<&Path>,
    passphrase_file: Option<&Path>,
) -> Result<Box<dyn Read>> {
    let mut input = BufReader::new(File::open(file)?);
    if !input.fill_buf()?.starts_with(MAGIC) {
        ensure!(
            identity_file.is_none() && passphrase_file.is_none(),
            "it is not encrypted; leave out --identity and --passphrase-file if that is expected"
        );
        return Ok(Box::new(input));
    }
    let decryptor = Decryptor::new_buffered(input)?;
    let identities: Vec<Box<dyn age::Identity + Send + Sync>> =
        match (decryptor.is_scrypt(), passphrase_file, identity_file) {
            (true, Some(path), _) => {
                let mut identity = age::scrypt::Identity::new(passphrase(path)?);
                identity.set_max_work_factor(MAX_WORK_FACTOR);
                vec![Box::new(identity)]
            }
            (false, _, Some(path)) => IdentityFile::from_buffer(read_text(path)?.as_bytes())
                .with_context(|| format!("read the keys in {path:?}"))?
                .into_identities()?,
            (true, ..) => bail!("it is encrypted with a passphrase: give --passphrase-file"),
            (false, ..) => bail!("it is encrypted to a public key: give --identity"),
        };
    match decryptor.decrypt(identities.iter().map(|identity| identity.as_ref() as _)) {
        Ok(plain) => Ok(Box::new(plain)),
        Err(DecryptError::DecryptionFailed | DecryptError::NoMatchingKeys) => {
            Err(anyhow!("wrong passphrase or key"))
        }
        Err(error) => Err(error.into()),
    }
}

fn passphrase(path: &Path) -> Result<SecretString> {
    let text = read_text(path)?;
    let line = text.lines().next().unwrap_or_default();
    ensure!(
        !line.is_empty(),
        "the first line of {path:?} is empty; it must hold the passphrase"
    );
    Ok(line.into())
}

fn read_text(path: &Path) -> Result<String> {
    skiff_formats::text_file::read(path, MAX_KEY_FILE_BYTES).with_context(|| format!("read {path:?}"))
}

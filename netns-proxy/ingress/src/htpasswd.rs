//! Reads htpasswd files, and checks passwords against them.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use md5::Md5;
use parking_lot::Mutex;
use sha1::Sha1;
use sha2::{Digest as _, Sha256};
use skiff_tasks::shares::{Limiter, Limits};
use subtle::ConstantTimeEq as _;

/// The highest bcrypt cost, which takes about a second of CPU. A tenant chooses the cost, and strangers can
/// make the node pay it.
const MAX_BCRYPT_COST: u32 = 14;

/// The longest password, as in the program `htpasswd`.
const MAX_PASSWORD_BYTES: usize = 255;

const MAX_USERS: usize = 10_000;

/// One hash is computed at a time, so that guessing takes one core at most. Namespaces take turns.
static HASHING: LazyLock<Limiter> = LazyLock::new(|| Limiter::new(Limits::new(1)));

/// The users of an htpasswd file. Clones share the users, and the default value has none.
#[derive(Clone, Default)]
pub struct Passwords(Arc<File>);

#[derive(Default)]
struct File {
    hashes: HashMap<Vec<u8>, Hash>,
    unusable: usize,
    /// A digest of each user's last right password, so that only the first request pays for the hash.
    verified: Mutex<HashMap<Vec<u8>, [u8; 32]>>,
    /// Gives the file one place in its namespace's queue, so that guessing at one site does not lock out the
    /// others.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Clone, PartialEq)]
enum Hash {
    Bcrypt(String),
    Md5 {
        magic: &'static str,
        salt: String,
        sum: String,
    },
    /// The SHA-1 digest, followed by the salt if there is one.
    Sha1(Vec<u8>),
    Plain(String),
}

impl Passwords {
    /// Parses lines of `user:hash`, with bcrypt, Apache MD5, `$1$`, `{SHA}`, `{SSHA}` or `{PLAIN}`. The first
    /// line of a user counts.
    pub fn parse(text: &[u8]) -> Self {
        let mut file = File::default();
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        let lines = text.split(|byte| b"\r\n".contains(byte)).map(<[u8]>::trim_ascii);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with(b"#")) {
            let mut fields = line.split(|byte| *byte == b':');
            match (fields.next(), fields.next().and_then(Hash::parse)) {
                (Some(user), Some(hash)) if file.hashes.len() < MAX_USERS => {
                    file.hashes.entry(user.to_vec()).or_insert(hash);
                }
                _ => file.unusable += 1,
            }
        }
        Self(Arc::new(file))
    }

    /// Returns the number of lines that let nobody in.
    pub fn unusable(&self) -> usize {
        self.0.unusable
    }

    pub(crate) async fn verify(&self, user: &[u8], password: Vec<u8>, namespace: &str) -> bool {
        let file = &*self.0;
        let hash = match file.hashes.get(user) {
            Some(hash) if password.len() <= MAX_PASSWORD_BYTES => hash,
            _ => return false,
        };
        let digest: [u8; 32] = Sha256::digest(&password).into();
        let is_known = || {
            file.verified
                .lock()
                .get(user)
                .is_some_and(|known| known.ct_eq(&digest).into())
        };
        if is_known() {
            return true;
        }
        let _turn = file.turn.lock().await;
        if is_known() {
            return true;
        }
        let hash = hash.clone();
        let permit = HASHING.acquire(namespace).await;
        let checking = tokio::task::spawn_blocking(move || {
            // The thread owns the permit, because a client that hangs up does not stop the thread.
            let _permit = permit;
            hash.matches(&password)
        });
        // A check that has panicked refuses the password.
        let is_right = checking.await.unwrap_or(false);
        if is_right {
            file.verified.lock().insert(user.to_vec(), digest);
        }
        is_right
    }
}

impl PartialEq for Passwords {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
            || (&self.0.hashes, self.0.unusable) == (&other.0.hashes, other.0.unusable)
    }
}

impl std::fmt::Debug for Passwords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Passwords").finish_non_exhaustive()
    }
}

impl Hash {
    fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok()?;
        if let Some(password) = text.strip_prefix("{PLAIN}") {
            return Some(Self::Plain(password.to_owned()));
        }
        if let Some(encoded) = text.strip_prefix("{SHA}").or(text.strip_prefix("{SSHA}")) {
            return BASE64_STANDARD
                .decode(encoded)
                .ok()
                .filter(|bytes| bytes.len() >= Sha1::output_size())
                .map(Self::Sha1);
        }
        if let Some(magic) = ["$apr1$", "$1$"]
            .into_iter()
            .find(|magic| text.starts_with(magic))
        {
            let (salt, sum) = text[magic.len()..]
                .split_once('$')
                .filter(|(salt, _)| salt.len() <= 8)?;
            return Some(Self::Md5 {
                magic,
                salt: salt.to_owned(),
                sum: sum.to_owned(),
            });
        }
        let cost = text.parse::<bcrypt::HashParts>().ok()?.get_cost();
        (cost <= MAX_BCRYPT_COST).then(|| Self::Bcrypt(text.to_owned()))
    }

    fn matches(&self, password: &[u8]) -> bool {
        match self {
            Self::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            Self::Md5 { magic, salt, sum } => md5_crypt(password, magic.as_bytes(), salt.as_bytes())
                .ct_eq(sum.as_bytes())
                .into(),
            Self::Sha1(bytes) => {
                let (sum, salt) = bytes.split_at(Sha1::output_size());
                Sha1::digest([password, salt].concat())[..].ct_eq(sum).into()
            }
            Self::Plain(wanted) => password.ct_eq(wanted.as_bytes()).into(),
        }
    }
}

/// Returns the checksum of md5crypt, the default of `htpasswd`. Apache's form differs only in `magic`.
///
/// The crates for this algorithm either lack one of the two forms, or refuse salts such as `a+b_c`, which
/// nginx accepts.
fn md5_crypt(password: &[u8], magic: &[u8], salt: &[u8]) -> Vec<u8> {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    /// The positions in the digest of the bytes of the number that is written, most significant first.
    const ORDER: [usize; 16] = [11, 4, 10, 5, 3, 9, 15, 2, 8, 14, 1, 7, 13, 0, 6, 12];
    let alternate = Md5::digest([password, salt, password].concat());
    let mut input = [password, magic, salt].concat();
    input.extend(alternate.iter().cycle().take(password.len()));
    let mut length = password.len();
    while length > 0 {
        input.push(if length % 2 == 1 { 0 } else { password[0] });
        length /= 2;
    }
    let mut sum = Md5::digest(input);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 {
            (password, &sum[..])
        } else {
            (&sum[..], password)
        };
        let unless_multiple_of = |divisor, bytes| if round % divisor == 0 { &[][..] } else { bytes };
        sum = Md5::digest(
            [
                first,
                unless_multiple_of(3, salt),
                unless_multiple_of(7, password),
                last,
            ]
            .concat(),
        );
    }
    let number = u128::from_be_bytes(ORDER.map(|index| sum[index]));
    (0..22)
        .map(|digit| ALPHABET[(number >> (6 * digit)) as usize & 63])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made with `htpasswd` and `openssl passwd`.
    const FILE: &str = "\u{feff}bcrypt:$2y$04$XK3RwurFkhxcN/686jlljuax0wWRLwI/uxr9BiM9ie0dWWZBZjyRC\r
        # comment
        apache:$apr1$MbDLNRsU$ww39au1Cq1JLNoz9T5/U11:a remark
        salty:$apr1$a+b_c$qO4OeXMWpwGoK3EWPnctx1
        md5:$1$xDH179h3$6oaoVG8cRBtIq.1VgyhFM0
        sha:{SHA}EdfEwViYYzdUpQIi1wSnUWH+J7o=
        des:KMoc1jswsNRMM
        costly:$2y$31$XK3RwurFkhxcN/686jlljuax0wWRLwI/uxr9BiM9ie0dWWZBZjyRC";

    #[tokio::test]
    async fn each_format_takes_its_password_and_no_other() {
        let passwords = Passwords::parse(FILE.as_bytes());
        assert_eq!(passwords.unusable(), 2);
        for user in [
            "bcrypt", "apache", "salty", "md5", "sha", "des", "costly", "unknown",
        ] {
            let is_usable = !["des", "costly", "unknown"].contains(&user);
            for password in ["wrong", "a rather long: secret", "", "a rather long: secret"] {
                let expected = is_usable && password.ends_with("secret");
                assert_eq!(
                    passwords.verify(user.as_bytes(), password.into(), "").await,
                    expected,
                    "{user} {password}"
                );
            }
        }
    }
}

//! Images that releases up to 0.5.0 have pulled. Those releases pulled for any pod with the user's personal
//! logins, and did not record when they had done so.

use super::{Pull, tls::TlsFiles};
use crate::{
    Error, ImageStore, Keyring, LoginSharing, Progress, Reference, credentials::has_unlent_login,
    index::Index, reference::canonical_host,
};

impl ImageStore {
    /// Returns whether the image `id` is open to all pods only because an earlier release may have pulled it
    /// with a login that the user has not lent. If its registry `has_refused` a pod, that login need not
    /// exist any more.
    pub async fn may_be_personal(&self, id: &str, has_refused: bool) -> Result<bool, Error> {
        let index = self.on_disk(|store| Index::read(&store.inner.config.dir)).await?;
        let Some(record) = index.images.get(id).filter(|record| record.has_unknown_readers()) else {
            return Ok(false);
        };
        for name in record.open_names() {
            if needs_loan(self, &crate::parse(name)?, has_refused).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns whether the user has a login or a client certificate for a source of this image that pods may not
/// use. After a refusal, it is enough that pods may use none.
async fn needs_loan(store: &ImageStore, reference: &Reference, has_refused: bool) -> Result<bool, Error> {
    let keyring = Keyring::default();
    let progress = Progress::default();
    let pull = Pull::new(store, reference, &keyring, &progress);
    for route in pull.routes() {
        let location = pull.locate(&route)?;
        let host = canonical_host(&location.host);
        let scope = location.repository(&route.repository);
        if has_unlent_login(store, &host, &scope).await {
            return Ok(true);
        }
        let is_unlent = move |store: &ImageStore| {
            let sharing = store.login_sharing(&host, &scope);
            let client = |sharing| TlsFiles::find(&store.inner.config, &host, sharing).client;
            (has_refused && sharing == LoginSharing::Nothing) || client(LoginSharing::All) != client(sharing)
        };
        if store.on_disk(is_unlent).await {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::tests::with_password, *};
    use crate::{Claim, Config, ImageProcess, SecretId, UserFiles, provenance::Provenance, testing};

    #[tokio::test]
    async fn an_earlier_pull_is_personal_until_its_login_is_lent_or_a_secret_has_verified_it() {
        let server = with_password();
        let name = server.image();
        let auths = json!({"auths": {&server.host: {"username": "user", "password": "right"}}}).to_string();
        let login = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&login, &auths).unwrap();
        let user_files = UserFiles {
            logins: vec![login.path().to_owned()],
            ..UserFiles::default()
        };
        let (_dir, store) = testing::store(Config {
            user_files,
            ..Config::default()
        });
        let pull = async |keyring: &Keyring| store.pull_with(&name, keyring, &Progress::default()).await;
        let scope = server.host.parse().unwrap();
        store.lend_login(&scope).unwrap();
        let pulled = pull(&Keyring::default()).await.unwrap();
        let make_old = |index: &mut Index| {
            let record = index.images.get_mut(&pulled.id).unwrap();
            record.verified = false;
            record.process = ImageProcess {
                user: "misread".into(),
                ..ImageProcess::default()
            };
            Ok(record.layers.clone())
        };
        let layers = Index::update(&store.inner.config.dir, make_old).unwrap();
        assert!(!store.may_be_personal(&pulled.id, false).await.unwrap());

        store.withdraw_login(&scope).unwrap();
        assert!(store.may_be_personal(&pulled.id, false).await.unwrap());
        assert!(pull(&Keyring::default()).await.is_err());
        std::fs::write(&login, "").unwrap();
        for has_refused in [false, true] {
            assert_eq!(
                store.may_be_personal(&pulled.id, has_refused).await.unwrap(),
                has_refused
            );
        }
        // Another image cannot borrow the layers. Earlier releases wrote no receipts.
        skiff_sys::tree::remove(store.inner.config.dir.join(crate::provenance::RECEIPTS)).unwrap();
        let missing = store.missing_layers(&layers, &layers, &Provenance::ARCHIVE);
        assert_eq!(missing.unwrap().len(), layers.len());

        let mut claim = Claim::default();
        let secret = SecretId::default();
        claim.keyring.add_secret(&secret, auths.as_bytes()).unwrap();
        assert_eq!(pull(&claim.keyring).await.unwrap().process, pulled.process);
        assert!(!store.may_be_personal(&pulled.id, false).await.unwrap());
        assert!(store.admits(&pulled.id, &name, &claim).unwrap());
        assert!(!store.admits(&pulled.id, &name, &Claim::default()).unwrap());
    }
}

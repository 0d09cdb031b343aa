//! Checks the join token of a node or a server: the permanent one, or one of `skiff token create`.

use jiff::Timestamp;
use skiff_api::{Status, Target};

use super::Membership;
use crate::pki::join_token::{self, Record, Role};

impl Membership {
    /// Returns whether a token admits a machine of this role. The read is linearizable, so a revocation holds
    /// on every server.
    pub(crate) async fn admits(&self, token: &str, role: Role) -> Result<bool, Status> {
        let is_permanent = match role {
            Role::Agent => self.pki.accepts(token),
            Role::Server => self.pki.accepts_server(token),
        };
        if is_permanent {
            return Ok(true);
        }
        let Some(id) = join_token::id_of(token) else {
            return Ok(false);
        };
        let registry = self.registry().await?;
        let name = join_token::secret_name(id);
        let target = Target::new(registry.built_in("", "secrets")?, join_token::NAMESPACE, &name);
        let secret = match registry.get_value(&target).await {
            Err(status) if status.code == 404 => return Ok(false),
            found => found?,
        };
        // A Secret that cannot be decoded admits no machine.
        let secret = serde::Deserialize::deserialize(&*secret).ok();
        let record = secret.as_ref().and_then(Record::from_secret);
        Ok(record.is_some_and(|record| record.admits(&self.pki, token, role, Timestamp::now())))
    }
}

//! The cluster's ACME account. Each CA directory has its own.

use instant_acme::{Account, NewAccount};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skiff_control_client::Api;

use super::Transport;
use crate::{
    Settings,
    error::Error,
    objects::{State, digest},
};

#[derive(Default, Deserialize, Serialize)]
struct Registration {
    credentials: Option<Value>,
    contact: Option<String>,
}

async fn load(api: &dyn Api, settings: &Settings) -> Result<State<Registration>, Error> {
    State::load(
        api,
        &format!("-account-{:.10}", digest(&settings.config.directory)),
        &[],
    )
    .await
}

/// Returns the account, which it registers or updates if necessary. Of concurrent registrations, all but one
/// fail.
pub async fn open(api: &dyn Api, settings: &Settings, transport: &Transport) -> Result<Account, Error> {
    let mut state = load(api, settings).await?;
    let builder = Account::builder_with_http(Box::new(transport.clone()));
    let contact = settings
        .config
        .email
        .as_ref()
        .map(|email| format!("mailto:{email}"));
    let contacts = Vec::from_iter(contact.as_deref());
    let account = if let Some(credentials) = state.value.credentials.clone() {
        let credentials = serde_json::from_value(credentials).map_err(instant_acme::Error::Json)?;
        let account = builder.from_credentials(credentials).await?;
        if state.value.contact != contact
            && let Err(error) = account.update_contacts(&contacts).await
        {
            tracing::warn!(
                error = format!("{:.600}", error.to_string()),
                "the CA did not take --acme-email; the account keeps its contact"
            );
            return Ok(account);
        }
        account
    } else {
        let new = NewAccount {
            contact: &contacts,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let directory = settings.config.directory.clone();
        let (account, credentials) = builder
            .create(&new, directory, settings.external_account.as_ref())
            .await?;
        state.value.credentials = Some(json!(credentials));
        account
    };
    state.value.contact = contact;
    state.save(api).await?;
    Ok(account)
}

/// Drops an account that the CA does not know, so that the next attempt registers another.
pub async fn forget(api: &dyn Api, settings: &Settings) -> Result<(), Error> {
    let mut state = load(api, settings).await?;
    state.value = Registration::default();
    Ok(state.save(api).await?)
}

//! Answers a registry's `WWW-Authenticate` challenge. Source: distribution, "Token Authentication
//! Specification" and "Oauth2 Token Authentication".

use anyhow::Context;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use reqwest::{
    Method, Response, StatusCode, Url,
    header::{CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE},
};
use serde::Deserialize;
use skiff_formats::go_json;

use super::{
    challenge,
    http::{Http, RequestError},
};
use crate::Credentials;

/// Returns the `Authorization` header that answers a 401, or `None` if these credentials cannot. `repository`
/// is the scope of a token if the challenge names none.
pub async fn answer(
    http: &Http,
    refusal: &Response,
    credentials: &Credentials,
    repository: &str,
) -> Result<Option<HeaderValue>, RequestError> {
    let headers = refusal.headers().get_all(WWW_AUTHENTICATE).iter();
    let parsed = headers.flat_map(|header| challenge::parse(&String::from_utf8_lossy(header.as_bytes())));
    let challenges: Vec<_> = parsed.collect();
    let offered = |scheme| challenges.iter().find(|challenge| challenge.is(scheme));
    let text = match (offered("bearer"), credentials) {
        (_, Credentials::RegistryToken(token)) => format!("Bearer {token}"),
        (Some(challenge), _) => {
            let parameter = |name| challenge.parameter(name).map(str::to_owned);
            let realm = parameter("realm").and_then(|realm| refusal.url().join(&realm).ok());
            let request = TokenRequest {
                realm: realm.context("the registry asks for a token but names no valid token service")?,
                service: parameter("service"),
                scope: parameter("scope")
                    .filter(|scope| scope.starts_with("repository"))
                    .unwrap_or_else(|| format!("repository:{repository}:pull")),
            };
            format!("Bearer {}", request.fetch(http, credentials).await?)
        }
        (None, Credentials::Basic(user, password)) if offered("basic").is_some() => {
            format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
        }
        (None, _) => return Ok(None),
    };
    let mut header = HeaderValue::try_from(text).context("the token has invalid characters")?;
    header.set_sensitive(true);
    Ok(Some(header))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenResponse {
    token: String,
    access_token: String,
}

struct TokenRequest {
    realm: Url,
    service: Option<String>,
    /// Scopes separated by spaces.
    scope: String,
}

impl TokenRequest {
    async fn fetch(&self, http: &Http, credentials: &Credentials) -> Result<String, RequestError> {
        let mut response = match credentials {
            Credentials::IdentityToken(token) => {
                self.post(
                    http,
                    &[("grant_type", "refresh_token"), ("refresh_token", token.as_str())],
                )
                .await?
            }
            _ => self.get(http, credentials).await?,
        };
        // Some services implement only the OAuth 2 form.
        if let (Credentials::Basic(user, password), StatusCode::METHOD_NOT_ALLOWED) =
            (credentials, response.status())
        {
            let grant = [
                ("grant_type", "password"),
                ("username", user.as_str()),
                ("password", password.as_str()),
            ];
            response = self.post(http, &grant).await?;
        }
        if !response.status().is_success() {
            let is_missing = response.status() == StatusCode::NOT_FOUND;
            let error = RequestError::status(http, "the token service", response).await;
            // A 404 here must not read as "image not found".
            return Err(if is_missing {
                anyhow::Error::new(error).into()
            } else {
                error
            });
        }
        let body = http.read_body(response).await?;
        let body: TokenResponse =
            go_json::from_slice(&body).context("the token service did not answer with JSON")?;
        let token = [body.token, body.access_token]
            .into_iter()
            .find(|token| !token.is_empty());
        Ok(token.context("the token service returned no token")?)
    }

    async fn get(&self, http: &Http, credentials: &Credentials) -> Result<Response, RequestError> {
        let mut url = self.realm.clone();
        url.query_pairs_mut()
            .extend_pairs(self.service.iter().map(|service| ("service", service)))
            .extend_pairs(self.scope.split(' ').map(|scope| ("scope", scope)));
        let request = match credentials {
            Credentials::Basic(user, password) => http
                .client
                .request(Method::GET, url)
                .basic_auth(user, Some(password)),
            _ => http.client.request(Method::GET, url),
        };
        http.send(request).await
    }

    async fn post(&self, http: &Http, grant: &[(&str, &str)]) -> Result<Response, RequestError> {
        // A form is encoded like a query.
        let mut form = self.realm.clone();
        form.query_pairs_mut()
            .clear()
            .extend_pairs(grant)
            .extend_pairs(self.service.iter().map(|service| ("service", service)))
            .extend_pairs([("client_id", "skiff"), ("scope", self.scope.as_str())]);
        let request = http.client.request(Method::POST, self.realm.clone());
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let body = form.query().unwrap_or_default().to_owned();
        http.send(request.body(body)).await
    }
}

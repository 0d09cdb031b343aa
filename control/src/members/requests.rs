//! Handles the requests of servers, members and administrators below `/skiff/v1/members`.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skiff_api::{
    Registry, Status,
    members::{JOIN_PATH, MEMBERS_PATH},
};
use skiff_protocol::release::{self, TooOld};
use skiff_schema::parse_json;

use super::{
    Membership,
    health::REPORT_PATH,
    record::{self, AddError},
    tasks::POLL_INTERVAL,
};
use crate::{
    peers::DialError,
    pki::{Keys, join_token::Role},
};

/// How long a request waits for the API server's start.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a removal may take.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(12);

/// A server's request to become a member.
#[derive(Serialize, Deserialize)]
pub struct JoinRequest {
    /// As `skiff token --server` prints it.
    pub token: String,
    /// The server.
    #[serde(flatten)]
    pub applicant: record::Applicant,
    /// Settings it was started with; they must be the cluster's.
    pub fixed: Value,
}

/// The response to a [`JoinRequest`].
#[derive(Serialize, Deserialize)]
pub struct JoinAnswer {
    /// The new member's id.
    pub id: u64,
    /// The cluster's keys.
    pub keys: Keys,
    /// The cluster's settings.
    pub fixed: Value,
    /// All members, including the new one.
    pub members: Vec<record::Record>,
}

impl Membership {
    pub(super) async fn request(&self, method: &Method, path: &str, body: Bytes) -> Result<Value, Status> {
        if path == JOIN_PATH && *method == Method::POST {
            return self.join(&body).await;
        }
        let rest = path.strip_prefix(MEMBERS_PATH).unwrap_or_default();
        match (method, rest.trim_matches('/')) {
            (&Method::GET, "") => self.list().await,
            (&Method::GET, _) if path == skiff_health::PATH => Ok(json!(*self.health().await?)),
            (&Method::GET, _) if path == REPORT_PATH => Ok(json!(self.own_report().await?)),
            (&Method::POST, "rotate-secrets-key") => {
                let count = self.registry().await?.rotate_secrets_key().await?;
                Ok(json!({ "secrets": count }))
            }
            (&Method::POST, "rotate-keys") => self.rotate_keys().await,
            (&Method::POST, "rotate-keys/finish") => {
                // A body that is empty or malformed forces nothing.
                let request = parse_json(&body).unwrap_or_default();
                self.finish_keys(request["force"] == true).await
            }
            (&Method::POST, "revoke") => {
                // A malformed body names no node, which `revoke` refuses.
                let request = parse_json(&body).unwrap_or_default();
                let node = request["node"].as_str().unwrap_or_default();
                super::nodes::revoke(&self.store, node).await?;
                Ok(json!({ "revoked": node }))
            }
            (&Method::DELETE, id) => {
                let id = id
                    .parse()
                    .map_err(|_| Status::bad_request(format!("{id:?} is not a member ID")))?;
                self.remove(id).await
            }
            _ => Err(Status::no_such_path()),
        }
    }

    async fn join(&self, body: &[u8]) -> Result<Value, Status> {
        /// The only field that is parsed before the sender is known, because parsed JSON can be a hundred
        /// times its text.
        #[derive(Deserialize)]
        struct Credential {
            token: String,
        }
        let invalid = |error| Status::bad_request(format!("invalid request: {error}"));
        let Credential { token } = serde_json::from_slice(body).map_err(invalid)?;
        if !self.admits(&token, Role::Server).await? {
            let mut status = Status::unauthorized();
            status.message = if self.admits(&token, Role::Agent).await? {
                "this is a node token; servers need the one that `skiff token --server` prints".into()
            } else {
                "the token is not valid, has expired or was revoked".into()
            };
            return Err(status);
        }
        let request: JoinRequest = parse_json(body)
            .and_then(serde_json::from_value)
            .map_err(invalid)?;
        if !release::is_supported(&request.applicant.version.release) {
            let refusal = TooOld(format!("the joining server {}", request.applicant.name));
            tracing::warn!("{refusal}");
            return Err(refusal.into());
        }
        for (setting, theirs) in request.fixed.as_object().into_iter().flatten() {
            let ours = &self.fixed[setting];
            if !theirs.is_null() && theirs != ours {
                let option = setting.replace('_', "-");
                return Err(Status::bad_request(format!(
                    "this cluster has --{option} {}, not {}: give the same, or leave it out",
                    plain(ours),
                    plain(theirs)
                )));
            }
        }
        let record = record::add(&self.store, &request.applicant)
            .await
            .map_err(|error| match error {
                AddError::Removed => Status::denied(error.to_string()),
                AddError::TooOld(_) => Status::conflicting(error.to_string()),
                AddError::Counter(_) => Status::internal(error),
                AddError::Store(error) => error.into(),
            })?;
        // Read the keys after adding the record: a rotation cannot finish until every recorded member has the
        // new keys.
        let keys = self.pki.keys().map_err(Status::internal)?;
        tracing::info!(id = record.id, name = record.name, address = %record.address, "a server is joining");
        self.changed.notify_one();
        let mut members: Vec<record::Record> =
            record::all(&self.store).into_iter().map(|s| s.record).collect();
        // The new member is listed even if its record is not visible yet.
        members.retain(|known| known.id != record.id);
        let answer = JoinAnswer {
            id: record.id,
            keys,
            fixed: self.fixed.clone(),
            members: members.into_iter().chain([record]).collect(),
        };
        serde_json::to_value(answer).map_err(Status::internal)
    }

    /// Lists the members as the leader sees them, or else as this member does.
    pub(super) async fn list(&self) -> Result<Value, Status> {
        let leader = self.store.leadership().borrow().leader;
        if let Some(id) = leader.filter(|id| *id != self.me()) {
            match self.peers.ask(id, Method::GET, MEMBERS_PATH, Bytes::new()).await {
                Ok(value) => return Ok(value),
                Err(error) => tracing::debug!(%error, "asking the leader for the members"),
            }
        }
        Ok(self.own_list())
    }

    pub(super) fn own_list(&self) -> Value {
        let leader = self.store.leadership().borrow().clone();
        let members = self.store.members().borrow().clone();
        let progress = self.store.progress();
        let newest = progress.iter().map(|p| p.matched).max();
        let list: Vec<Value> = record::all(&self.store)
            .into_iter()
            .map(|stored| {
                let record = stored.record;
                let role = if members.voters.contains(&record.id) {
                    "voter"
                } else if members.learners.contains(&record.id) {
                    "learner"
                } else {
                    "joining"
                };
                let matched = progress.iter().find(|p| p.member == record.id).map(|p| p.matched);
                json!({
                    "id": record.id, "name": record.name, "address": record.address.to_string(),
                    "version": record.version.release, "logFormat": record.version.log_format,
                    "role": role, "removing": record.removing,
                    "leader": leader.leader == Some(record.id),
                    "alive": self.peers.is_alive(record.id),
                    "lag": newest.zip(matched).map(|(newest, matched)| newest - matched),
                })
            })
            .collect();
        json!({
            "members": list, "term": leader.term, "leader": leader.leader, "asked": self.me(),
            "logFormat": self.store.log_format(), "virtualIPs": super::virtual_ip::describe(&self.store),
        })
    }

    /// Waits for the registry: the API server accepts requests shortly before the registry is set.
    pub(super) async fn registry(&self) -> Result<&Registry, Status> {
        let registry = tokio::time::timeout(START_TIMEOUT, self.registry.wait()).await;
        registry.map_err(|_| Status::unavailable("the server is starting"))
    }

    /// Removes a member, and waits until it is gone. Repeating the request is harmless.
    async fn remove(&self, id: u64) -> Result<Value, Status> {
        self.store.read_barrier().await?;
        if record::get(&self.store, id).is_none() {
            return Err(Status::new(404, "NotFound", format!("there is no member {id}")));
        }
        tokio::select! {
            gone = self.wait_for_removal(id) => gone?,
            // This member was removed, and is cut off from the members that could confirm the removal.
            _ = self.peers.removed(), if id == self.me() => {}
        }
        Ok(json!({"removed": id}))
    }

    /// Waits until the leader has removed a member.
    async fn wait_for_removal(&self, id: u64) -> Result<(), Status> {
        let end = tokio::time::Instant::now() + REMOVAL_TIMEOUT;
        while tokio::time::Instant::now() < end {
            let leader = self.store.leadership().borrow().clone();
            if leader.is_leader {
                match record::get(&self.store, id) {
                    None => return Ok(()),
                    Some(stored) if stored.record.removing => {}
                    Some(_) => {
                        self.check_removal(id).await.map_err(Status::conflicting)?;
                        record::set_removing(&self.store, id, true).await?;
                        self.changed.notify_one();
                    }
                }
            } else if let Some(other) = leader.leader.filter(|other| *other != self.me()) {
                let path = format!("{MEMBERS_PATH}/{id}");
                match self.peers.ask(other, Method::DELETE, &path, Bytes::new()).await {
                    Ok(_) | Err(DialError::Refused { code: 404, .. }) => return Ok(()),
                    Err(DialError::Refused { code, message }) if code != 401 => {
                        return Err(Status::new(code, reason_of(code), message));
                    }
                    // A departing leader, or this member, is cut off before the answer arrives.
                    Err(error) => {
                        tracing::debug!(member = other, %error, "asking the leader to remove a member")
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(Status::unavailable(format!(
            "member {id} has not been removed yet; the removal continues in the background"
        )))
    }
}

fn reason_of(code: u16) -> &'static str {
    match code {
        404 => "NotFound",
        409 => "Conflict",
        _ => "ServiceUnavailable",
    }
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

//! The ways in which an order fails.

use skiff_control_client::ApiError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("Secret kube-system/{0} is damaged or was not written by skiff; delete it")]
    State(String),
    #[error("the CA answered: {detail} ({kind})")]
    Refused {
        kind: String,
        status: u16,
        detail: String,
    },
    #[error("the request to the CA failed")]
    Request(#[source] instant_acme::Error),
    #[error("the CA could not validate {host}: {detail}")]
    Validation { host: String, detail: String },
    #[error("the CA {0}")]
    Protocol(&'static str),
    #[error("the CA did not complete the order in time")]
    Timeout,
    #[error("create the signing request")]
    Key(#[from] rcgen::Error),
}

impl Error {
    /// Whether the next attempt needs a new order.
    pub fn ends_order(&self) -> bool {
        match self {
            Self::Refused { kind, status, .. } => {
                *status < 500 && kind != "rateLimited" && kind != "badNonce"
            }
            Self::Validation { .. } | Self::Protocol(_) | Self::Key(_) => true,
            Self::Api(_) | Self::State(_) | Self::Request(_) | Self::Timeout => false,
        }
    }

    pub fn is_unknown_account(&self) -> bool {
        matches!(self, Self::Refused { kind, .. } if kind == "accountDoesNotExist")
    }
}

impl From<instant_acme::Error> for Error {
    fn from(error: instant_acme::Error) -> Self {
        let instant_acme::Error::Api(problem) = error else {
            return Self::Request(error);
        };
        let kind = problem.r#type.unwrap_or_default();
        Self::Refused {
            kind: kind.trim_start_matches("urn:ietf:params:acme:error:").to_owned(),
            status: problem.status.unwrap_or_default(),
            detail: problem.detail.unwrap_or_default(),
        }
    }
}

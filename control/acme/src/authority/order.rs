//! The steps of an order. Each starts from the state that the CA reports, so a new leader can repeat them
//! all.

use std::{net::IpAddr, time::Duration};

use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus,
};
use jiff::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use skiff_protocol::ingress::challenges;
use skiff_support::Backoff;

use super::Transport;
use crate::{
    certificate::{Hosts, Leaf},
    error::Error,
};

const MAX_URL_BYTES: usize = 1024;

pub async fn place(account: &Account, hosts: &Hosts) -> Result<Order, Error> {
    let identifiers: Vec<_> = hosts.iter().cloned().map(Identifier::Dns).collect();
    let order = account.new_order(&NewOrder::new(&identifiers)).await?;
    if order.url().len() > MAX_URL_BYTES {
        return Err(Error::Protocol("gave the order an overlong URL"));
    }
    Ok(order)
}

/// Returns the answers that the nodes must give, as lines of [`challenges`].
pub async fn answers(order: &mut Order, hosts: &Hosts, addresses: &[IpAddr]) -> Result<String, Error> {
    if order.state().authorizations.len() > hosts.len() {
        return Err(Error::Protocol(
            "asks for more authorizations than there are hosts",
        ));
    }
    let mut lines = String::new();
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let host = authorization.identifier().to_string();
        let challenge = authorization
            .challenge(ChallengeType::Http01)
            .filter(|challenge| hosts.contains(&host) && challenges::is_token(&challenge.token))
            .ok_or(Error::Protocol("offers no usable HTTP-01 challenge"))?;
        lines += &challenges::line(&host, challenge.key_authorization().as_str(), addresses);
    }
    Ok(lines)
}

/// Tells the CA that the nodes have the answers.
pub async fn start_validation(order: &mut Order) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(ChallengeType::Http01)
            && challenge.status == ChallengeStatus::Pending
        {
            challenge.set_ready().await?;
        }
    }
    Ok(())
}

/// Waits for the validation, submits a signing request for `key`, and returns the chain in PEM. The caller
/// must set a timeout.
pub async fn complete(
    order: &mut Order,
    transport: &Transport,
    hosts: &Hosts,
    key: &KeyPair,
) -> Result<(String, Leaf), Error> {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    loop {
        match order.state().status {
            OrderStatus::Pending | OrderStatus::Processing => {}
            OrderStatus::Ready => {
                let mut params = CertificateParams::new(Vec::from_iter(hosts.iter().cloned()))?;
                params.distinguished_name = DistinguishedName::new();
                order.finalize_csr(params.serialize_request(key)?.der()).await?;
                backoff.reset();
            }
            OrderStatus::Valid => break,
            OrderStatus::Invalid => return Err(cause(order).await),
        }
        tokio::time::sleep(backoff.next_delay().max(transport.retry_after())).await;
        order.refresh().await?;
    }
    let chain = order.certificate().await?.unwrap_or_default();
    let leaf = Leaf::parse(chain.as_bytes())
        .filter(|leaf| {
            leaf.hosts.is_superset(hosts)
                && leaf.public_key == key.public_key_raw()
                && leaf.not_after > Timestamp::now()
        })
        .ok_or(Error::Protocol(
            "sent a certificate that has expired or does not match the order",
        ))?;
    Ok((chain, leaf))
}

/// Finds out why an order is invalid.
async fn cause(order: &mut Order) -> Error {
    let mut authorizations = order.authorizations();
    // The order has failed already, so a failed read only makes its error less specific.
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        if let Ok(state) = authorization.refresh().await
            && let Some(detail) = state
                .challenges
                .iter()
                .find_map(|challenge| challenge.error.clone()?.detail)
        {
            return Error::Validation {
                host: state.identifier().to_string(),
                detail,
            };
        }
    }
    match order.state().error.clone().and_then(|problem| problem.detail) {
        Some(detail) => Error::Validation {
            host: "the order".to_owned(),
            detail,
        },
        None => Error::Protocol("gave up the order"),
    }
}

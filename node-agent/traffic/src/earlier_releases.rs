//! Reads the ports that earlier releases recorded, and waits for servers that do not offer an object yet.

use std::{net::SocketAddr, time::Duration};

use http::{Request, StatusCode};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::{Api, Client, ResourceExt as _, client::Body};
use serde::Deserialize;
use skiff_netns_proxy::Protocol;
use skiff_protocol::{
    gateway::{REPORT_ANNOTATION, Report, Socket},
    names::ingress::LISTENERS,
};
use tracing::{debug, info};

use crate::ports::{Claim, Greeting, Role, ingress_owner};

/// The owner of the Gateways' ports that an earlier release has recorded without their Gateways.
const EARLIER_GATEWAYS: &str = "gateways";
/// The longest wait before asking again for the ConfigMap of custom DNS.
const FORBIDDEN_DELAY: Duration = Duration::from_secs(30);
/// The longest wait before asking again for a kind that the server does not offer. With jitter, the mean is
/// 30 s.
const UNAVAILABLE_DELAY: Duration = Duration::from_secs(40);

/// The open ports of the Ingress and of Gateways, as releases up to 0.4.0 record them in the file of ports
/// and in the Node.
#[derive(Debug, Default, PartialEq, Deserialize)]
pub(crate) struct EarlierPorts {
    ingress: Option<IngressListeners>,
    #[serde(default)]
    gateways: Vec<Socket>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct IngressListeners {
    http: Option<SocketAddr>,
    https: Option<SocketAddr>,
}

impl EarlierPorts {
    /// Reads the annotations of a Node. One that does not parse names no port.
    pub fn of(node: &Node) -> Self {
        let annotation = |key| node.annotations().get(key).map_or("null", String::as_str);
        let report: Report = serde_json::from_str(annotation(REPORT_ANNOTATION)).unwrap_or_default();
        let located = |socket: &Socket| Socket {
            address: socket.address.or(report.address),
            ..*socket
        };
        Self {
            ingress: serde_json::from_str(annotation(LISTENERS)).unwrap_or_default(),
            gateways: report.open.iter().map(located).collect(),
        }
    }

    /// Returns the claims that stand for the ports, with their owners.
    pub fn claims(&self) -> Vec<(&'static str, Vec<Claim>)> {
        let mut claims = Vec::new();
        if let Some(open) = &self.ingress {
            for (greeting, address) in [(Greeting::Http, open.http), (Greeting::Tls, open.https)] {
                let claim = |at: SocketAddr| {
                    Claim::new(Role::Ingress(greeting), Protocol::Tcp, Some(at.ip()), at.port())
                };
                claims.push((ingress_owner(greeting), address.map(claim).into_iter().collect()));
            }
        }
        // The protocols of the listeners were not recorded, and this role shares a port with the Ingress
        // whatever they are.
        let claim = |socket: &Socket| {
            let protocol = if socket.udp { Protocol::Udp } else { Protocol::Tcp };
            Claim::new(Role::PoolGateway, protocol, socket.address, socket.port)
        };
        claims.push((EARLIER_GATEWAYS, self.gateways.iter().map(claim).collect()));
        claims
    }
}

/// Waits while the server refuses the ConfigMap of custom DNS. Servers up to 0.2.0 answer 403 to nodes, and a
/// watch would log that every few seconds.
pub(crate) async fn wait_for_custom_dns(api: &Api<ConfigMap>, name: &str) {
    while matches!(api.get(name).await, Err(kube::Error::Api(status)) if status.code == 403) {
        debug!("the server does not offer custom DNS");
        tokio::time::sleep(skiff_support::backoff::jittered(FORBIDDEN_DELAY)).await;
    }
}

/// Returns a client for lists and watches that waits out 403 and 404, the answers of an older server,
/// instead of failing.
pub(crate) fn waiting_client(client: Client) -> Client {
    let service = tower::service_fn(move |request: Request<Body>| {
        let client = client.clone();
        let (head, _) = request.into_parts();
        async move {
            let mut is_logged = false;
            loop {
                let response = client
                    .send(Request::from_parts(head.clone(), Body::empty()))
                    .await?;
                let status = response.status();
                if !matches!(status, StatusCode::FORBIDDEN | StatusCode::NOT_FOUND) {
                    return Ok::<_, kube::Error>(response);
                }
                drop(response);
                if !is_logged {
                    is_logged = true;
                    info!(
                        %status,
                        path = head.uri.path(),
                        "the server does not offer this kind to this node; waiting for its upgrade"
                    );
                }
                tokio::time::sleep(skiff_support::backoff::jittered(UNAVAILABLE_DELAY)).await;
            }
        }
    });
    Client::new(service, "")
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use http::Response;
    use k8s_openapi::api::networking::v1::Ingress;
    use serde_json::json;
    use skiff_protocol::names::custom_dns::{CONFIG_MAP, NAMESPACE};
    use tokio::time::Instant;

    use super::*;
    use crate::custom_dns::follow;

    #[tokio::test(start_paused = true)]
    async fn a_kind_that_the_server_does_not_offer_is_asked_for_slowly() {
        let mut codes = [404, 403, 200].into_iter();
        let server = tower::service_fn(move |_: Request<Body>| {
            let list =
                br#"{"metadata": {"resourceVersion": "1"}, "items": [{"metadata": {"name": "site"}}]}"#;
            let response = Response::builder().status(codes.next().unwrap());
            std::future::ready(Ok::<_, Infallible>(
                response.body(Body::from(list.to_vec())).unwrap(),
            ))
        });
        let api = Api::<Ingress>::all(waiting_client(Client::new(server, "")));
        let start = Instant::now();
        let list = api.list(&Default::default()).await.unwrap();
        assert!((40..=80).contains(&start.elapsed().as_secs()));
        assert_eq!(list.items[0].name_any(), "site");
    }

    #[tokio::test(start_paused = true)]
    async fn an_older_server_is_asked_rarely_for_custom_dns() {
        static REQUESTS: AtomicUsize = AtomicUsize::new(0);
        let server = tower::service_fn(|_: Request<Body>| {
            REQUESTS.fetch_add(1, Ordering::Relaxed);
            let status = json!({"kind": "Status", "code": 403});
            let mut response = Response::new(Body::from(status.to_string().into_bytes()));
            *response.status_mut() = StatusCode::FORBIDDEN;
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let api = Api::namespaced(Client::new(server, ""), NAMESPACE);
        let following = follow(api, CONFIG_MAP, |_| panic!("a refusal is no deletion"));
        assert!(
            tokio::time::timeout(FORBIDDEN_DELAY * 4, following)
                .await
                .is_err()
        );
        assert!((2..10).contains(&REQUESTS.load(Ordering::Relaxed)));
    }
}

//! Tests of Traefik's Middlewares, from the server's answers to the routes.

use std::convert::Infallible;

use http::{Request, Response};
use kube::{Client, client::Body};
use parking_lot::Mutex;
use skiff_ingress::{Filter, HttpsRedirect};
use skiff_protocol::ingress::traefik::ANNOTATION;

use super::*;

/// A server that offers the kind in the earlier group once it has items. Its watches stay silent.
#[derive(Default)]
struct Server {
    items: Option<Value>,
    requests: usize,
}

fn start() -> (Middlewares, Arc<Mutex<Server>>) {
    let server = Arc::new(Mutex::new(Server::default()));
    let shared = Arc::clone(&server);
    let service = tower::service_fn(move |request: Request<Body>| {
        let mut server = shared.lock();
        let uri = request.uri().to_string();
        server.requests += 1;
        let items = if uri.contains("containo.us") {
            server.items.as_ref()
        } else {
            None
        };
        let namespaces = json!(["a", "b", "b-c"].map(|name| json!({"metadata": {"name": name}})));
        let items = items.or(uri.starts_with("/api/v1/namespaces").then_some(&namespaces));
        let (status, body) = match items {
            Some(items) => (200, json!({"metadata": {"resourceVersion": "1"}, "items": items})),
            None => (404, json!({"kind": "Status", "status": "Failure", "code": 404})),
        };
        async move {
            if uri.contains("watch=true") {
                std::future::pending::<()>().await;
            }
            let body = Body::from(body.to_string().into_bytes());
            Ok::<_, Infallible>(Response::builder().status(status).body(body).unwrap())
        }
    });
    (Middlewares::new(Client::new(service, "")), server)
}

fn naming(id: &str, mut annotations: Value) -> Arc<Source> {
    annotations[ANNOTATION] = format!("{id}@kubernetescrd").into();
    Arc::new(annotated("a/site", 2020, annotations, site("a.test", "/")))
}

/// Returns the Ingress with the effect of its Middlewares, once that is known.
async fn applied(middlewares: &mut Middlewares, ingress: &Arc<Source>) -> Arc<Source> {
    loop {
        if let Some(all) = middlewares.update(vec![ingress]) {
            return Arc::clone(all[0]);
        }
        middlewares.changed().await;
    }
}

/// Returns the filters of the only route, or `None` if it is closed.
fn filters(ingress: &Source) -> Option<Vec<Filter>> {
    let plan = plan(std::slice::from_ref(ingress), &[]);
    let rule = &plan.table.routes[0].rule;
    let is_closed = rule.guards.as_ref().is_some_and(|guards| guards.is_closed);
    assert_eq!(plan.problems.len(), usize::from(is_closed), "{:?}", plan.problems);
    (!is_closed).then(|| rule.filters.clone())
}

#[tokio::test(start_paused = true)]
async fn a_site_is_closed_until_its_middleware_is_known_to_only_redirect() {
    let (mut middlewares, server) = start();
    let plain = Arc::new(ingress("a/plain", 2020, site("b.test", "/")));
    assert!(Arc::ptr_eq(&applied(&mut middlewares, &plain).await, &plain));
    let idle = tokio::time::timeout(Duration::from_secs(3600), middlewares.changed());
    assert!(idle.await.is_err());
    assert_eq!(server.lock().requests, 0);

    let site = naming("a-https", json!({}));
    assert_eq!(filters(&site), None);
    assert!(middlewares.update(vec![&site]).is_none());
    let start = Instant::now();
    assert_eq!(filters(&*applied(&mut middlewares, &site).await), None);
    assert_eq!(start.elapsed(), Duration::ZERO);

    let object = |name, spec| json!({"metadata": {"namespace": "a", "name": name}, "spec": spec});
    server.lock().items = Some(json!([
        object("https", json!({"redirectScheme": {"scheme": "https"}})),
        object("login", json!({"basicAuth": {"secret": "users"}})),
    ]));
    middlewares.changed().await;
    assert_eq!(start.elapsed().as_secs(), 5);
    let open = applied(&mut middlewares, &site).await;
    let redirect = HttpsRedirect::Traefik {
        is_permanent: false,
        port: None,
    };
    assert_eq!(filters(&open), Some(vec![Filter::RequireHttps(redirect)]));
    assert_eq!(open.restriction, None);
    assert!(Arc::ptr_eq(&applied(&mut middlewares, &site).await, &open));

    for closed in [
        naming("a-login", json!({})),
        naming("a-https", json!({"konghq.com/plugins": "key"})),
        naming(
            "a-https",
            json!({"nginx.ingress.kubernetes.io/whitelist-source-range": "office"}),
        ),
    ] {
        assert_eq!(filters(&*applied(&mut middlewares, &closed).await), None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_middleware_does_not_stand_in_for_the_missing_one_of_another_namespace() {
    let (mut middlewares, server) = start();
    let spec = json!({"redirectScheme": {"scheme": "https"}});
    let object = |name| json!({"metadata": {"namespace": "b", "name": name}, "spec": spec});
    server.lock().items = Some(json!([object("to-https"), object("c-login")]));
    for (id, is_open) in [("b-to-https", true), ("b-c-login", false)] {
        let site = applied(&mut middlewares, &naming(id, json!({}))).await;
        assert_eq!(filters(&site).is_some(), is_open, "{id}");
    }
}

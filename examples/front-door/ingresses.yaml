# HTTPS with an automatic certificate, for signed-in users only.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  namespace: front-door
  annotations:
    skiff.dev/acme: "true"
    nginx.ingress.kubernetes.io/ssl-redirect: "true"
    nginx.ingress.kubernetes.io/auth-url: http://auth.front-door.svc.cluster.local/cgi-bin/check
    nginx.ingress.kubernetes.io/auth-signin: https://shop.test:8443/cgi-bin/login
    nginx.ingress.kubernetes.io/auth-response-headers: X-User
spec:
  tls:
    - {hosts: [shop.test], secretName: shop-tls}
  rules:
    - host: shop.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: shop, port: {name: http}}
---
# A tenth of those requests goes to the next version, after the same check.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop-next
  namespace: front-door
  annotations:
    nginx.ingress.kubernetes.io/canary: "true"
    nginx.ingress.kubernetes.io/canary-weight: "10"
spec:
  rules:
    - host: shop.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: shop-next, port: {name: http}}
---
# The sign-in page is open to all.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: login
  namespace: front-door
  annotations:
    nginx.ingress.kubernetes.io/ssl-redirect: "true"
spec:
  rules:
    - host: shop.test
      http:
        paths:
          - path: /cgi-bin/login
            pathType: Exact
            backend:
              service: {name: auth, port: {name: http}}

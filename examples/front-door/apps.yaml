# Two versions of a shop, and a stand-in for a sign-in service such as oauth2-proxy. All are CGI scripts in the image of ../hello-image.sh.
apiVersion: v1
kind: Namespace
metadata: {name: front-door}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: shop, namespace: front-door}
data:
  index.cgi: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\nHello %s, this is %s\n' "$HTTP_X_USER" "$VERSION"
---
apiVersion: v1
kind: ConfigMap
metadata: {name: auth, namespace: front-door}
data:
  # Signs everyone in as alice.
  login: |
    #!/bin/sh
    printf 'Status: 302 Found\r\nSet-Cookie: session=demo; Path=/; Secure; HttpOnly\r\nLocation: /\r\n\r\n'
  check: |
    #!/bin/sh
    case $HTTP_COOKIE in
      *session=demo*) printf 'Status: 200 OK\r\nX-User: alice\r\n\r\n' ;;
      *) printf 'Status: 401 Unauthorized\r\n\r\n' ;;
    esac
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop, namespace: front-door}
spec:
  replicas: 2
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      containers:
        - name: web
          image: 127.0.0.1:5000/hello:v1
          command: [sh, -c, "trap exit TERM; httpd -f -p 8080 -h /www & wait"]
          env: [{name: VERSION, value: v1}]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
          volumeMounts: [{name: scripts, mountPath: /www/cgi-bin}]
      volumes:
        - name: scripts
          configMap: {name: shop, defaultMode: 0755}
---
apiVersion: v1
kind: Service
metadata: {name: shop, namespace: front-door}
spec:
  selector: {app: shop}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop-next, namespace: front-door}
spec:
  replicas: 1
  selector:
    matchLabels: {app: shop-next}
  template:
    metadata:
      labels: {app: shop-next}
    spec:
      containers:
        - name: web
          image: 127.0.0.1:5000/hello:v1
          command: [sh, -c, "trap exit TERM; httpd -f -p 8080 -h /www & wait"]
          env: [{name: VERSION, value: v2}]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
          volumeMounts: [{name: scripts, mountPath: /www/cgi-bin}]
      volumes:
        - name: scripts
          configMap: {name: shop, defaultMode: 0755}
---
apiVersion: v1
kind: Service
metadata: {name: shop-next, namespace: front-door}
spec:
  selector: {app: shop-next}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: auth, namespace: front-door}
spec:
  replicas: 1
  selector:
    matchLabels: {app: auth}
  template:
    metadata:
      labels: {app: auth}
    spec:
      containers:
        - name: web
          image: 127.0.0.1:5000/hello:v1
          command: [sh, -c, "trap exit TERM; httpd -f -p 8080 -h /www & wait"]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
          volumeMounts: [{name: scripts, mountPath: /www/cgi-bin}]
      volumes:
        - name: scripts
          configMap: {name: auth, defaultMode: 0755}
---
apiVersion: v1
kind: Service
metadata: {name: auth, namespace: front-door}
spec:
  selector: {app: auth}
  ports: [{name: http, port: 80, targetPort: 8080}]

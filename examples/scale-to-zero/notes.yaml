# A web application for the database of ../postgres. It uses that chart's image, which has psql and BusyBox's httpd.
apiVersion: v1
kind: Service
metadata:
  name: notes
  annotations:
    skiff.dev/sleep-after: 10s
    skiff.dev/wake-timeout: 30s
    skiff.dev/sleep-ignore-user-agents: Uptime-Kuma, Blackbox
spec:
  selector: {app: notes}
  ports:
    - {name: http, port: 80, targetPort: http}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: notes
spec:
  tls:
    - {hosts: [notes.test], secretName: notes}
  rules:
    - host: notes.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: notes, port: {name: http}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: notes
spec:
  # Without `replicas`, applying this file again does not wake the application.
  selector:
    matchLabels: {app: notes}
  template:
    metadata:
      labels: {app: notes}
    spec:
      automountServiceAccountToken: false
      containers:
        - name: web
          image: localhost/postgres:v1
          # The image's stop signal is SIGINT, which httpd would ignore as process 1.
          command: [sh, -c, "trap exit INT; httpd -f -p 8080 -h /www & wait"]
          env:
            - {name: PGHOST, value: db}
            - {name: PGUSER, value: postgres}
            - {name: PGDATABASE, value: app}
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: db, key: password}
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            tcpSocket: {port: http}
          volumeMounts:
            - {name: code, mountPath: /www/cgi-bin}
      volumes:
        - name: code
          configMap: {name: notes, defaultMode: 0555}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: notes
data:
  index.cgi: |
    #!/bin/sh
    # Stores the request's body, if any, and lists all notes. It connects once, and does not retry.
    note=$(head -c "${CONTENT_LENGTH:-0}")
    sql="INSERT INTO notes (body) SELECT :'note' WHERE :'note' <> ''; SELECT body FROM notes ORDER BY id"
    status='200 OK'
    page=$(echo "$sql" | psql -qtA -v ON_ERROR_STOP=1 -v note="$note" 2>&1) || status='500 Internal Server Error'
    printf 'Status: %s\r\nContent-Type: text/plain\r\n\r\n%s\n' "$status" "$page"

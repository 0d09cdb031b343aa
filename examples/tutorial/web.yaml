# The application of docs/tutorial/README.md: three web servers that run guestbook.sh for each request.
# They use the database's image, which has BusyBox's httpd and psql.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # A failed node does not count, so that its replica can start on another.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: web}
      containers:
        - name: httpd
          image: localhost/postgres:v1
          # As process 1, httpd would ignore the signal to stop.
          command: [sh, -c, "trap exit INT TERM; httpd -f -p 8080 -h /www & wait"]
          env:
            - {name: PGHOST, value: db}
            - {name: PGDATABASE, value: guestbook}
            - {name: PGUSER, value: postgres}
            - {name: PGCONNECT_TIMEOUT, value: "3"}
          envFrom:
            - secretRef: {name: db}
          readinessProbe:
            tcpSocket: {port: 8080}
            periodSeconds: 2
          volumeMounts:
            - {name: scripts, mountPath: /www/cgi-bin}
      volumes:
        - name: scripts
          configMap:
            name: scripts
            items: [{key: guestbook.sh, path: index.cgi, mode: 0555}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports:
    - {name: http, port: 80, targetPort: 8080}

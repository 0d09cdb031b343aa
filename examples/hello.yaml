# Three replicas of a small web server behind one service. ./quickstart and hello-image.sh make the image from busybox and
# import it, which needs no registry. A cluster without that import pulls the image from a registry on the node's port 5000.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: hello
  labels: {app: hello}
spec:
  replicas: 3
  selector:
    matchLabels: {app: hello}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  template:
    metadata:
      labels: {app: hello}
    spec:
      containers:
        - name: web
          image: 127.0.0.1:5000/hello:v1
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /, port: http}
            periodSeconds: 1
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: hello
spec:
  type: NodePort
  selector: {app: hello}
  ports:
    - {name: http, port: 80, targetPort: http, nodePort: 30080}

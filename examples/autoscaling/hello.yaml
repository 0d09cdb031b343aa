# A web server behind an HTTPS Ingress, scaled on the requests that it gets. README.md has the steps.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: hello
  labels: {app: hello}
spec:
  # No `replicas`: applying this file again would override the autoscaler.
  selector:
    matchLabels: {app: hello}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 50%}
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
          # This server stops at once on SIGTERM. The pause lets every node stop sending it requests first.
          lifecycle:
            preStop:
              sleep: {seconds: 3}
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: hello
spec:
  selector: {app: hello}
  ports:
    - {name: http, port: 80, targetPort: http}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: hello
spec:
  tls:
    - {hosts: [hello.test], secretName: hello-tls}
  rules:
    - host: hello.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: hello, port: {name: http}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: hello
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: hello}
  minReplicas: 1
  maxReplicas: 5
  metrics:
    # One replica for every 10 requests per second.
    - type: Object
      object:
        describedObject: {apiVersion: v1, kind: Service, name: hello}
        metric: {name: requests_per_second}
        target: {type: AverageValue, averageValue: "10"}
  behavior:
    # The default is 300.
    scaleDown: {stabilizationWindowSeconds: 30}

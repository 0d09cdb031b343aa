# Built by build-image.sh.
image: localhost/postgres:v1
database: app
# Password of the user "postgres". Generated if empty. Only the first start reads it.
password: ""
# Server settings. A change restarts the server.
settings:
  max_connections: 100
  shared_buffers: 32MB
resources:
  requests: {cpu: 100m, memory: 128Mi}
nodeSelector: {}
storage:
  size: 1Gi
  # The cluster's default if empty.
  class: ""
backup:
  schedule: "0 3 * * *"
  # Number of dumps to keep.
  keep: 7
  storage:
    size: 1Gi
    class: ""

apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  # skiff logs these bodies only under a rule that names them, which is an intentional difference.
  - {level: RequestResponse, namespaces: [views], resources: [{group: "", resources: [secrets, serviceaccounts/token]}]}
  - {level: RequestResponse, namespaces: [views]}

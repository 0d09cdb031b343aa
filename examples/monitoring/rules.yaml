# Alerts on the findings of skiff's health check. Scrape /metrics of every server, and name this file in rule_files.
# For the Prometheus Operator, put `groups` into the spec of a PrometheusRule.
groups:
  - name: skiff-health
    rules:
      - alert: SkiffQuorumLost
        expr: max without (instance) (skiff_health_finding{reason="QuorumLost"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A server has no contact with a quorum, so it refuses writes.
          description: Start the servers that are down, and check the network between them. skiff status has the details.
      - alert: SkiffMemberDown
        expr: max without (instance) (skiff_health_finding{reason="MemberDown"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A server does not answer the leader.
          description: Start it, or remove it with skiff server remove if it is gone for good. skiff status has the details.
      - alert: SkiffStoreUnwritable
        expr: max without (instance) (skiff_health_finding{reason="StoreUnwritable"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A server cannot write its store.
          description: Free space on its disk, or replace the server. skiff status has the details.
      - alert: SkiffQuorumAtRisk
        expr: max without (instance) (skiff_health_finding{reason="QuorumAtRisk"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: One more failure of a server would end the quorum.
          description: Repair or add a server, and restart none until then. skiff status has the details.
      - alert: SkiffMemberBehind
        expr: max without (instance) (skiff_health_finding{reason="MemberBehind"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A server is far behind the leader.
          description: Check its disk and its network. skiff status has the details.
      - alert: SkiffDiskNearlyFull
        expr: max without (instance) (skiff_health_finding{reason="DiskNearlyFull"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of a server's store is nearly full.
          description: Free space on that disk. skiff status has the details.
      - alert: SkiffDiskPressure
        expr: max without (instance) (skiff_health_finding{reason="DiskPressure"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node is short of disk space, so it evicts pods.
          description: Free space on the node. skiff status has the details.
      - alert: SkiffCertificateExpiring
        expr: max without (instance) (skiff_health_finding{reason="CertificateExpiring"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The CA or a server's certificate is near its end.
          description: Rotate the keys, or restart the server. skiff status has the details.
      - alert: SkiffAcmeRenewalLate
        expr: max without (instance) (skiff_health_finding{reason="AcmeRenewalLate"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: An automatic certificate is near its end, and has not been renewed.
          description: Read the events of its Ingress or Gateway. skiff status has the details.
      - alert: SkiffBackupFailed
        expr: max without (instance) (skiff_health_finding{reason="BackupFailed"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A scheduled backup of the cluster has failed.
          description: Check its destination and credentials. skiff status has the details.
      - alert: SkiffBackupLate
        expr: max without (instance) (skiff_health_finding{reason="BackupLate"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A scheduled backup of the cluster is overdue.
          description: Check its destination, or confirm the restore. skiff status has the details.
      - alert: SkiffVolumeBackupLate
        expr: max without (instance) (skiff_health_finding{reason="VolumeBackupLate"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The scheduled backup of a claim is overdue.
          description: Check the claim's node and repository. skiff status has the details.
      - alert: SkiffStandbyStale
        expr: max without (instance) (skiff_health_finding{reason="StandbyStale"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The standby copy of a claim is overdue.
          description: Check the nodes of the claim and of its copy. skiff status has the details.
      - alert: SkiffStandbyMissing
        expr: max without (instance) (skiff_health_finding{reason="StandbyMissing"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: No node can take the standby copy of a claim, or the first copy has failed.
          description: Keep a second node ready, with free space. skiff status has the details.
      - alert: SkiffMixedVersions
        expr: max without (instance) (skiff_health_finding{reason="MixedVersions"}) == 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: The servers and nodes run different releases.
          description: Finish the upgrade. skiff status has the details.
      - alert: SkiffHealthUnknown
        expr: max without (instance) (skiff_health_finding{reason="HealthUnknown"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A server's report, or a record of ACME orders, cannot be read.
          description: Upgrade the server, or read its log. skiff status has the details.
      - alert: SkiffHealthNotScraped
        expr: absent(skiff_health_finding)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No server reports the cluster's health, so the other alerts cannot fire.
          description: Check that the servers run, and that Prometheus may read their /metrics.

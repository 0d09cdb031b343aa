"""The parts of the benchmark `churn`.

- `rounds` is the work, and `lasting` the application that outlives the rounds.
- `outside` is the registry and the webhook that the cluster calls.
- `restarts` restarts processes and moves the leadership.
- `levels` brings the cluster to rest and measures it, and `verdict` judges the measurements.
"""

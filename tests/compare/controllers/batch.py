"""Scenarios for Jobs and CronJobs."""

from stage import Stage, Steps, scenario, template

JOB = f"spec: {{template: {{{template('web', spec='restartPolicy: Never')}}}}}"


@scenario
def job_outcomes(s: Stage) -> Steps:
    s.workload("Job", "completions: 3, parallelism: 2", name="plain", image="exit-0")
    s.workload("Job", "completions: 2, completionMode: Indexed", name="indexed", image="exit-0")
    s.workload("Job", "completions: 0", name="empty")
    yield s.status("Job", "conditions: [type: Complete]", 3)
    s.workload("Job", "backoffLimit: 1", name="retried", image="exit-1")
    s.workload("Job", "completions: 2, completionMode: Indexed, backoffLimitPerIndex: 0", name="each", image="exit-1")
    rule = "action: FailJob, onExitCodes: {operator: In, values: [3]}"
    s.workload("Job", f"podFailurePolicy: {{rules: [{{{rule}}}]}}", name="fatal", image="exit-3")
    yield s.status("Job", "conditions: [type: Failed]", 3)


@scenario
def job_suspension(s: Stage) -> Steps:
    s.workload("Job", "suspend: true, parallelism: 2")
    yield s.status("Job", "conditions: [type: Suspended]")
    s.patch("Job", "web", "spec: {suspend: false}")
    yield s.status("Job", "ready: 2")
    s.patch("Job", "web", "spec: {activeDeadlineSeconds: 1}")
    yield s.status("Job", "conditions: [type: Failed]")


@scenario
def job_success_policy_and_ttl(s: Stage) -> Steps:
    s.workload("Job", "completions: 2, parallelism: 2, completionMode: Indexed, successPolicy: {rules: [succeededIndexes: '0']}")
    yield s.status("Job", "ready: 2")
    s.set_image("Pod", "exit-0", s.names("Pod")[0])
    yield s.status("Job", "conditions: [type: Complete]")
    s.patch("Job", "web", "spec: {ttlSecondsAfterFinished: 1}")
    yield s.has("Job", count=0)


@scenario
def job_deletion(s: Stage) -> Steps:
    s.workload("Job")
    yield s.status("Job", "ready: 1")
    s.delete("Pod", s.names("Pod")[0])
    yield s.status("Job", "failed: 1, ready: 1")
    s.delete("Job", "web")
    yield s.has("Job", count=0)


@scenario
def cronjob_history(s: Stage) -> Steps:
    cron = s.create("CronJob", "web", f"spec: {{schedule: '@yearly', successfulJobsHistoryLimit: 1, jobTemplate: {{{JOB}}}}}")
    s.patch("CronJob", "web/status", "status: {lastScheduleTime: '2020-01-01T00:00:00Z'}")
    yield s.status("Job", "ready: 1")
    s.set_image("Pod", "exit-0", s.names("Pod")[0])
    yield s.has("Event", "reason: SawCompletedJob")
    s.create("Job", "manual", JOB, f"metadata: {{ownerReferences: [{{{cron}, controller: true}}]}}")
    yield s.status("Job", "ready: 1")
    s.set_image("Pod", "exit-0", s.names("Pod")[0])
    yield s.has("Job")


@scenario
def cronjob_concurrency(s: Stage) -> Steps:
    s.create("CronJob", "web", f"spec: {{schedule: '0 0 1 1 *', concurrencyPolicy: Forbid, jobTemplate: {{{JOB}}}}}")
    s.patch("CronJob", "web/status", "status: {lastScheduleTime: '2020-01-01T00:00:00Z'}")
    yield s.status("Job", "ready: 1")
    s.patch("CronJob", "web", "spec: {schedule: '1 0 1 1 *'}")
    s.patch("CronJob", "web", "metadata: {labels: {changed: schedule}}")
    yield s.has("Event", "reason: JobAlreadyActive")
    s.patch("CronJob", "web", "spec: {concurrencyPolicy: Replace}")
    yield s.has("Event", "reason: SuccessfulDelete")

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{CronJob, Schedule};
use crate::kinds::job::tests::{create, pod_template};

fn time(text: &str) -> Timestamp {
    format!("{text}:00Z").parse().unwrap()
}

/// The first three runs after `since`, in UTC.
fn runs(schedule: &str, zone: &str, since: &str) -> String {
    let schedule = Schedule::new(schedule, Some(zone), time(since)).unwrap();
    let runs = std::iter::successors(Some(time(since)), |run| schedule.next_after(*run));
    let runs = runs
        .skip(1)
        .take(3)
        .map(|run| run.strftime("%m-%d %H:%M").to_string());
    runs.collect::<Vec<_>>().join(", ")
}

#[test]
fn either_day_field_may_match_unless_one_is_a_wildcard() {
    // 1 June 2026 is a Monday.
    for (schedule, expected) in [
        ("0 0 13 * fri", "06-05 00:00, 06-12 00:00, 06-13 00:00"),
        ("0 0 ? * FRI", "06-05 00:00, 06-12 00:00, 06-19 00:00"),
        ("0 0 */1 * 5", "06-05 00:00, 06-12 00:00, 06-19 00:00"),
        ("0 0 */10 * 5", "06-05 00:00, 06-11 00:00, 06-12 00:00"),
        ("0 0 1-31 * 5", "06-02 00:00, 06-03 00:00, 06-04 00:00"),
        ("0 0 13 * 0-6", "06-02 00:00, 06-03 00:00, 06-04 00:00"),
        ("40/15 3 * Jul-aug *", "07-01 03:40, 07-01 03:55, 07-02 03:40"),
        ("@weekly", "06-07 00:00, 06-14 00:00, 06-21 00:00"),
        ("@every 1.5h10m", "06-01 01:40, 06-01 03:20, 06-01 05:00"),
        ("0 0 29 2 *", "02-29 00:00, 02-29 00:00, 02-29 00:00"),
        ("0 0 30 2 *", ""),
    ] {
        assert_eq!(runs(schedule, "UTC", "2026-06-01T00:00"), expected, "{schedule}");
    }
}

#[test]
fn daylight_saving_skips_a_missing_time_and_repeats_a_double_one() {
    let berlin = |since| runs("30 2 * * *", "Europe/Berlin", since);
    assert_eq!(
        berlin("2026-03-28T00:00"),
        "03-28 01:30, 03-30 00:30, 03-31 00:30"
    );
    assert_eq!(
        berlin("2026-10-24T12:00"),
        "10-25 00:30, 10-25 01:30, 10-26 01:30"
    );
}

#[test]
fn the_latest_run_is_found_after_any_gap() {
    for (schedule, expected) in [
        ("* * * * *", Some("2026-06-07T10:07")),
        ("0 9 * * 1-5", Some("2026-06-05T09:00")),
        ("@every 1h", Some("2026-06-07T10:00")),
        ("0 0 31 4 *", None),
    ] {
        let schedule = Schedule::new(schedule, None, time("1999-01-01T00:00")).unwrap();
        assert_eq!(schedule.latest(time("2026-06-07T10:07")), expected.map(time));
    }
}

fn refused(mut spec: Value) -> Vec<String> {
    spec["jobTemplate"]["spec"]["template"] = pod_template();
    create(&CronJob, spec).1
}

#[test]
fn only_kubernetes_syntax_is_accepted() {
    for schedule in [
        "",
        "* * * *",
        "0 * * * * *",
        "0 0 L * *",
        "0 0 15W * *",
        "0 0 * * 5#2",
        "0 0 * * 7",
        "0 22-2 * * *",
        "*/0 * * * *",
        "60 * * * *",
        "0 0 0 * *",
        "1-2-3 * * * *",
        "1/2/3 * * * *",
        ", * * * *",
        "@reboot",
        "@DAILY",
        "@every 1d",
        "@every 5",
        "@every ",
        "@every 9999999999h",
        "TZ=UTC 0 0 * * *",
    ] {
        assert_eq!(
            refused(json!({"schedule": schedule})),
            ["spec.schedule"],
            "{schedule}"
        );
    }
    assert!(refused(json!({"schedule": "@daily", "timeZone": "Asia/Tokyo"})).is_empty());
}

#[test]
fn the_job_template_and_the_other_fields_are_validated() {
    let spec = json!({
        "schedule": "@daily", "timeZone": "Local", "concurrencyPolicy": "Queue", "failedJobsHistoryLimit": -1,
        "jobTemplate": {"spec": {"parallelism": -1, "manualSelector": true}},
    });
    assert_eq!(
        refused(spec),
        [
            "spec.timeZone",
            "spec.concurrencyPolicy",
            "spec.jobTemplate.spec.parallelism",
            "spec.jobTemplate.spec.manualSelector",
            "spec.failedJobsHistoryLimit",
        ]
    );
}

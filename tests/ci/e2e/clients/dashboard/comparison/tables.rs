//! For generated objects, each table has kubectl's rows, order and cells.

use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::{Value, json};
use skiff_tests::eventually;

use super::{Comparison, object, pod_spec};
use crate::same;

const OBJECTS: usize = 16;
/// The server lists the second before the first, because `-` comes before `/`.
const NAMESPACES: [&str; 2] = ["t", "t-2"];
const WIDGETS: &str = "/r/a.test/v1/widgets";
const TABLE: &str = "[...document.querySelectorAll('main table tr')].map(row => [...row.cells].map(cell => cell.textContent))";

/// Rows of cells, of which the first has the titles in lower case.
#[derive(Debug)]
struct Table(Vec<Vec<String>>);

impl Table {
    /// Returns the cells of a column, or of the first one with that title.
    fn column(&self, title: &str) -> Option<Vec<&str>> {
        let index = self.0.first()?.iter().position(|other| other == title)?;
        Some(self.0[1..].iter().map(|row| row[index].as_str()).collect())
    }
}

fn shown(comparison: &Comparison) -> Result<Table> {
    let mut rows: Vec<Vec<String>> = serde_json::from_value(comparison.browser.evaluate(TABLE)?)?;
    for title in rows.first_mut().context("no table is shown")? {
        title.make_ascii_lowercase();
    }
    Ok(Table(rows))
}

/// Runs `kubectl get -A`. The generated objects have no cell that is empty or has a space.
fn printed(comparison: &Comparison, arguments: &[&str]) -> Result<Table> {
    let text = comparison.kubectl(&[&["get", "-A"], arguments].concat()[..])?;
    let (titles, rows) = text.split_once('\n').context("no rows")?;
    let lines = [titles.to_lowercase()]
        .into_iter()
        .chain(rows.lines().map(str::to_owned));
    Ok(Table(
        lines
            .map(|line| line.split_whitespace().map(str::to_owned).collect())
            .collect(),
    ))
}

/// Waits until the page has kubectl's cells in these columns.
fn compare(comparison: &Comparison, page: &str, arguments: &[&str], titles: &[&str]) -> Result<()> {
    comparison.open(page)?;
    let expected = printed(comparison, arguments)?;
    eventually(page, || {
        let shown = shown(comparison)?;
        let mut titles = ["namespace", "name"].iter().chain(titles);
        titles.try_for_each(|title| {
            same(
                shown.column(title),
                Some(
                    expected
                        .column(title)
                        .with_context(|| format!("kubectl has no {title}"))?,
                ),
            )
        })
    })
}

fn definition(columns: &[(&str, &str, &str)]) -> Value {
    let column =
        |(name, kind, field): &(&str, &str, &str)| json!({"name": name, "type": kind, "jsonPath": field});
    let version = json!({"name": "v1", "served": true, "storage": true, "additionalPrinterColumns": Value::from_iter(columns.iter().map(column)),
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
    let spec = json!({"group": "a.test", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"}, "versions": [version]});
    object(
        "apiextensions.k8s.io/v1/CustomResourceDefinition",
        "",
        "widgets.a.test",
        json!({"spec": spec}),
    )
}

/// Returns objects of several kinds. No two have the same value in a column, because kubectl's sort is not
/// stable.
fn generated() -> Vec<Value> {
    let mut random = StdRng::seed_from_u64(107);
    let mut shuffled = || {
        let mut numbers = Vec::from_iter((1..=OBJECTS).map(|number| number * 7));
        numbers.shuffle(&mut random);
        numbers
    };
    let [names, sizes, counts, addresses, ages] = [(); 5].map(|()| shuffled());
    let mut objects = Vec::new();
    for index in 0..OBJECTS {
        let app = ["web", "web-2", "website"][index % 3];
        let mut labels = json!({"set": "generated", "app": app});
        if random.random() {
            labels["tier"] = "front".into();
        }
        let make = |kind, spec: Value| {
            let name = format!("{app}-{}", names[index]);
            object(
                kind,
                NAMESPACES[index % 2],
                &name,
                json!({"metadata": {"labels": labels}, "spec": spec}),
            )
        };
        let age = jiff::SignedDuration::from_mins(ages[index].pow(2) as i64);
        objects.push(make("a.test/v1/Widget", json!({
            "size": format!("{}{}", sizes[index], ["m", "", "Ki", "M"][random.random_range(0..4)]), "count": counts[index],
            "address": format!("10.0.0.{}", addresses[index]), "host": addresses[index], "since": jiff::Timestamp::now() - age, "age": ages[index],
        })));
        objects.push(make("v1/Pod", pod_spec()));
        if index < 6 {
            let mut spec = pod_spec();
            spec["restartPolicy"] = "Never".into();
            objects.push(make(
                "batch/v1/Job",
                json!({"suspend": true, "parallelism": 2, "template": {"spec": spec}}),
            ));
        }
    }
    objects
}

pub fn run(comparison: &Comparison) -> Result<()> {
    let columns = [
        ("Size", "string", ".spec.size"),
        ("Count", "integer", ".spec.count"),
        ("Address", "string", ".spec.address"),
        ("Since", "date", ".spec.since"),
        ("Age", "integer", ".spec.age"),
        ("Name", "string", ".metadata.labels.app"),
    ];
    comparison.apply(&[definition(&columns)])?;
    NAMESPACES
        .iter()
        .try_for_each(|name| comparison.namespace(name))?;
    comparison.kubectl("wait --for=condition=Established crd/widgets.a.test")?;
    comparison.apply(&generated())?;

    for selector in ["app=web", "app!=web,tier=front", "app in (web, website), !tier"] {
        let selector = format!("set=generated,{selector}");
        let query = selector.replace('=', "%3D");
        compare(
            comparison,
            &format!("{WIDGETS}?q={query}"),
            &["widgets", "-l", &selector],
            &["size", "count", "address", "age"],
        )?;
        compare(
            comparison,
            &format!("/r/-/v1/pods?q={query}"),
            &["pods", "-l", &selector],
            &["ready", "status", "restarts"],
        )?;
    }
    compare(
        comparison,
        "/r/batch/v1/jobs?q=app%3Dweb",
        &[
            "jobs",
            "-l",
            "app=web",
            "--output=custom-columns=NAMESPACE:.metadata.namespace,NAME:.metadata.name",
        ],
        &[],
    )?;
    let completions = printed(comparison, &["jobs"])?.0[1][3].clone();
    comparison.open("/workloads?q=app%3Dweb")?;
    comparison.browser.wait_text("[data-label=Ready]", &completions)?;
    comparison.open("/search?q=widget%20app%3Dweb&sort=Name")?;
    let expected = printed(
        comparison,
        &["widgets", "-l", "app=web", "--sort-by=.metadata.name"],
    )?;
    eventually("the search", || {
        same(shown(comparison)?.column("name"), expected.column("name"))
    })?;

    // kubectl sorts addresses as text, so it sorts by their last part. The oldest time has the largest age.
    for (sort, field) in [
        ("Name", ".metadata.name"),
        ("Size", ".spec.size"),
        ("Count", ".spec.count"),
        ("Address", ".spec.host"),
        ("-Since", ".spec.since"),
    ] {
        compare(
            comparison,
            &format!("{WIDGETS}?sort={sort}"),
            &["widgets", "--sort-by", field],
            &[],
        )?;
    }
    same(
        &shown(comparison)?.0[0].join(" ")[..],
        "name namespace size count address since age name",
    )?;
    an_open_table_follows_the_clock_and_the_definition(comparison)
}

fn an_open_table_follows_the_clock_and_the_definition(comparison: &Comparison) -> Result<()> {
    comparison.open(&format!("{WIDGETS}?q=fresh"))?;
    comparison.browser.wait_text("main", "No widgets")?;
    let spec = json!({"spec": {"since": jiff::Timestamp::now(), "size": "3Gi"}});
    comparison.apply(&[object("a.test/v1/Widget", NAMESPACES[0], "fresh", spec)])?;
    let since = || Ok(shown(comparison)?.column("since").context("no column")?.concat());
    let first = eventually("the new row", since)?;
    eventually("the age advances", || {
        ensure!(since()? != first, "it is still {first}");
        Ok(())
    })?;
    comparison.apply(&[definition(&[("Capacity", "string", ".spec.size")])])?;
    eventually("the new columns", || {
        same(
            json!(shown(comparison)?.0),
            json!([["name", "namespace", "capacity"], ["fresh", "t", "3Gi"]]),
        )
    })
}

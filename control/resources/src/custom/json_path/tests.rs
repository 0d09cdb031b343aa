use serde_json::json;

use super::*;

fn cell(path: &str) -> Value {
    let object = json!({
        "labels": {"a.b/c": "x"},
        "list": [
            {"type": "A", "n": 1, "max": 1, "ratio": 0.5},
            {"type": "B)", "n": 2, "max": 1, "ratio": 1.5, "extra": true},
        ],
    });
    let parsed = JsonPath::parse(path).unwrap_or_else(|| panic!("{path} does not parse"));
    parsed.first(&object).cloned().unwrap_or_default()
}

#[test]
fn paths_of_printer_columns_find_their_first_value() {
    for (path, expected) in [
        (r".labels.a\.b/c", json!("x")),
        (r".labels['a\.b/c']", json!("x")),
        (".labels.*", json!("x")),
        (".list[*].n", json!(1)),
        (".list[-1].n", json!(2)),
        (".list[-1:].n", json!(2)),
        (".list[0:2].extra", json!(true)),
        (".list[1, 0].n", json!(2)),
        (".list[0]['none','n']", json!(1)),
        ("..extra", json!(true)),
        (".list..n", json!(1)),
        (r#".list[?(@.type=="B)")].n"#, json!(2)),
        (r".list[?(@.type == '\x41')].n", json!(1)),
        (".list[?(@.type>'A')].n", json!(2)),
        (".list[?(@.n != 1)].n", json!(2)),
        (".list[?(@.n>1)].n", json!(2)),
        (".list[?(@.n<=1)].n", json!(1)),
        (".list[?(@.n>@.max)].n", json!(2)),
        (".list[?(@.ratio>=1.0)].n", json!(2)),
        (".list[?(@.extra)].n", json!(2)),
        (".list[?(@.extra==true)].n", json!(2)),
        (".list[0].n}/{.list[1].n", json!(1)),
    ] {
        assert_eq!(cell(path), expected, "{path}");
    }
}

#[test]
fn an_error_or_a_missing_field_leaves_the_cell_empty() {
    for path in [
        ".none.deeper",
        ".labels['a.b/c']",
        ".list[7].n",
        ".list[0,7].n",
        ".list[0:3].n",
        ".list[::0].n",
        ".list[::2].extra",
        ".labels[*]",
        ".list[?(@.n!='1')].n",
        ".list[?(@.ratio>1)].n",
        ".list[?(@.n=1)].n",
        ".list[?(@.type==A)].n",
    ] {
        assert_eq!(cell(path), Value::Null, "{path}");
    }
}

#[test]
fn syntax_errors_are_those_of_client_go() {
    for path in [
        ".a[",
        ".a[b]",
        r#".a["b"]"#,
        ".a[1:2:3:4]",
        ".a....b",
        ".a[?(@.b==)]",
        ".a[?(@.b)",
        ".a | b",
        ".a,.b",
    ] {
        assert!(JsonPath::parse(path).is_none(), "{path}");
    }
}

#[test]
fn a_path_that_multiplies_its_values_is_given_up() {
    let nested = (0..60).fold(json!(1), |inner, _| json!([inner]));
    let path = JsonPath::parse(&format!(".a{}", "[0,0]".repeat(60))).unwrap();
    assert_eq!(path.first(&json!({"a": nested})), None);
}

//! The order of the cells of a column. The server calls most columns strings, so the type is that which all
//! the cells have.

use std::net::IpAddr;

use skiff_formats::quantity::Quantity;

/// The texts of cells without a value.
const ABSENT: [&str; 6] = ["", "–", "<none>", "<unknown>", "<pending>", "<unset>"];

/// The value of a cell. Cells with equal values are ordered by their text, as by `kubectl --sort-by`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Absent,
    Quantity(Quantity),
    Seconds(u64),
    Address(IpAddr),
    Text,
}

/// Returns the key of each cell of a column.
pub fn keys<'a>(cells: &[&'a str]) -> Vec<(Key, &'a str)> {
    let all = |parse: fn(&str) -> Option<Key>| -> Option<Vec<_>> {
        let key = |&cell: &&'a str| {
            if ABSENT.contains(&cell) {
                return Some((Key::Absent, cell));
            }
            // The first value of a cell such as `2/3`, `4 (5m ago)` or a list of addresses counts.
            Some((parse(cell.split([' ', '/', ',']).next()?)?, cell))
        };
        cells.iter().map(key).collect()
    };
    // `5m` is both a quantity and a duration. If all cells are both, the order is the same.
    let types: [fn(&str) -> Option<Key>; 4] = [
        |value| value.parse().ok().map(Key::Quantity),
        |value| seconds(value).map(Key::Seconds),
        |value| value.parse().ok().map(Key::Address),
        |_| Some(Key::Text),
    ];
    types.into_iter().find_map(all).expect("every cell is a text")
}

/// Parses a duration as Go or kubectl prints it, such as `1m30s` or `5d2h`.
fn seconds(cell: &str) -> Option<u64> {
    let unit = |unit: &str| match unit {
        "s" => Some(1.0),
        "m" => Some(60.0),
        "h" => Some(3600.0),
        "d" => Some(86_400.0),
        "y" => Some(365.0 * 86_400.0),
        _ => None,
    };
    skiff_support::duration::parse_with_units(cell, unit).map(|seconds| seconds as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_is_ordered_by_the_type_of_its_cells() {
        for ascending in [
            &[
                "<none>", "-3", "500m", "0.6", "2", "10", "1k", "1Ki", "900Mi", "1G",
            ][..],
            &[
                "<unknown>",
                "9s",
                "119s",
                "2m",
                "2m5s",
                "179m",
                "3h",
                "47h",
                "2d",
                "400d",
                "2y10d",
            ],
            &[
                "",
                "9.0.0.1",
                "10.0.0.9",
                "10.0.0.10",
                "fd00::9",
                "fd00::a",
                "fd00::10",
            ],
            &["1/2", "2 (5m ago)", "10/10"],
            &["10-a", "9-a", "web", "web-10", "web-2", "website"],
        ] {
            assert!(keys(ascending).is_sorted_by(|a, b| a < b), "{ascending:?}");
        }
    }
}

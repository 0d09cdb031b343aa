use super::*;

const DIALECTS: [Dialect; 2] = [Dialect::Layer, Dialect::Volume];

/// Returns an archive of one file with four bytes.
fn archive(name: &str, records: &[(&str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    builder
        .append_pax_extensions(records.iter().map(|(key, value)| (*key, value.as_bytes())))
        .unwrap();
    let mut header = Header::new_gnu();
    header.set_size(4);
    builder.append_data(&mut header, name, &b"data"[..]).unwrap();
    builder.into_inner().unwrap()
}

fn entries(bytes: &[u8], dialect: Dialect) -> io::Result<Vec<Entry>> {
    let mut reader = Reader::new(bytes, dialect);
    std::iter::from_fn(|| reader.next_entry().transpose()).collect()
}

#[test]
fn a_time_before_1970_keeps_its_fraction() {
    for dialect in DIALECTS {
        let mtime = entries(&archive("a", &[("mtime", "-1.25")]), dialect).unwrap()[0].mtime;
        assert_eq!((mtime.tv_sec, mtime.tv_nsec), (-2, 750_000_000));
    }
}

#[test]
fn a_sparse_map_must_describe_the_stored_content() {
    for dialect in DIALECTS {
        for (map, is_valid) in [
            ("1,2,5,2", true),
            ("0,3", false),
            ("8,4", false),
            ("2,2,3,2", false),
        ] {
            let bytes = archive("a", &[("GNU.sparse.size", "9"), ("GNU.sparse.map", map)]);
            assert_eq!(entries(&bytes, dialect).is_ok(), is_valid, "{dialect:?} {map}");
        }
    }
}

#[test]
fn only_a_layer_may_lack_its_end_marker() {
    let bytes = archive("a", &[]);
    for missing in [1, 512, 1024, 1500] {
        let cut = &bytes[..bytes.len() - missing];
        assert_eq!(
            DIALECTS.map(|dialect| entries(cut, dialect).is_ok()),
            [true, false],
            "{missing}"
        );
    }
}

#[test]
fn go_prefers_a_long_name_and_gnu_tar_a_pax_path() {
    let long = "n".repeat(200);
    let bytes = archive(&long, &[("path", "pax")]);
    let paths = DIALECTS.map(|dialect| entries(&bytes, dialect).unwrap().remove(0).path);
    assert_eq!(paths, [long.as_bytes(), b"pax"]);
}

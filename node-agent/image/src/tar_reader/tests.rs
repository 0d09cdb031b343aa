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

/// Returns one header block with its padded content. `edit` may change any field.
fn block(kind: EntryType, content: &[u8], edit: impl FnOnce(&mut Header)) -> Vec<u8> {
    let mut header = Header::new_gnu();
    header.set_path("a").unwrap();
    header.set_entry_type(kind);
    header.set_size(content.len() as u64);
    edit(&mut header);
    header.set_cksum();
    let mut bytes = [header.as_bytes(), content].concat();
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}

/// Returns an archive of pax headers with these contents, and then one file with four bytes.
fn with_pax(contents: &[&[u8]]) -> Vec<u8> {
    let headers = contents
        .iter()
        .map(|content| block(EntryType::XHeader, content, |_| {}));
    let mut blocks = Vec::from_iter(headers);
    blocks.extend([block(EntryType::Regular, b"data", |_| {}), vec![0; 1024]]);
    blocks.concat()
}

/// Returns a sparse file of format 1.0 whose stored size is only in a pax record, as for over 8 GiB.
fn sparse_with_pax_size() -> Vec<u8> {
    let records = b"22 GNU.sparse.major=1\n22 GNU.sparse.minor=0\n25 GNU.sparse.realsize=9\n12 size=516\n";
    let mut content = b"1\n5\n4\n".to_vec();
    content.resize(512, 0);
    content.extend(b"data");
    let file = block(EntryType::Regular, &content, |header| header.set_size(0));
    [block(EntryType::XHeader, records, |_| {}), file, vec![0; 1024]].concat()
}

#[test]
fn the_name_of_an_attribute_need_not_be_utf8() {
    for dialect in DIALECTS {
        let found = entries(&with_pax(&[b"25 SCHILY.xattr.user.\xff=x\n"]), dialect).unwrap();
        let attributes = Vec::from_iter(found[0].records.below("SCHILY.xattr."));
        assert_eq!(attributes, [(&b"user.\xff"[..], &b"x"[..])]);
    }
}

#[test]
fn a_pax_size_includes_the_map_of_a_sparse_file() {
    for dialect in DIALECTS {
        let bytes = sparse_with_pax_size();
        let mut reader = Reader::new(&bytes[..], dialect);
        let mut file = tempfile::tempfile().unwrap();
        reader.next_entry().unwrap().unwrap();
        reader.copy_content(&mut file).unwrap();
        file.rewind().unwrap();
        assert_eq!(io::read_to_string(file).unwrap(), "\0\0\0\0\0data");
        assert!(reader.next_entry().unwrap().is_none());
    }
}

#[test]
fn a_record_without_a_length_is_refused_and_does_not_hide_the_later_ones() {
    for dialect in DIALECTS {
        assert!(entries(&with_pax(&[b"x comment=\n10 path=b\n"]), dialect).is_err());
    }
}

#[test]
fn an_empty_pax_path_leaves_the_path_of_the_header() {
    for dialect in DIALECTS {
        assert_eq!(
            entries(&with_pax(&[b"8 path=\n"]), dialect).unwrap()[0].path,
            b"a"
        );
    }
}

#[test]
fn only_a_layer_may_repeat_a_pax_header() {
    let bytes = with_pax(&[b"10 path=b\n", b"10 path=c\n"]);
    assert_eq!(entries(&bytes, Dialect::Layer).unwrap()[0].path, b"c");
    assert!(entries(&bytes, Dialect::Volume).is_err());
}

#[test]
fn one_block_of_zeros_ends_a_layer_and_is_damage_in_a_volume() {
    let bytes = [vec![0; 512], with_pax(&[])].concat();
    assert!(entries(&bytes, Dialect::Layer).unwrap().is_empty());
    assert!(entries(&bytes, Dialect::Volume).is_err());
}

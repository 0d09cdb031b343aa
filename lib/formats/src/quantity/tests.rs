use super::*;

#[test]
fn quantities_are_printed_in_canonical_form() {
    let cases = [
        ("0", "0"),
        ("1000m", "1"),
        ("100m", "100m"),
        ("0.1", "100m"),
        ("1.5", "1500m"),
        ("1000", "1k"),
        ("1500", "1500"),
        ("1024Mi", "1Gi"),
        ("1.5Gi", "1536Mi"),
        ("0.5Gi", "512Mi"),
        ("100Ki", "100Ki"),
        ("1Ki", "1Ki"),
        ("0.5Ki", "512"),
        ("1e3", "1e3"),
        ("1E6", "1e6"),
        ("12e-3", "12e-3"),
        ("-5", "-5"),
        ("+5", "5"),
        (".5", "500m"),
        ("5.", "5"),
        ("1n", "1n"),
        ("0.1n", "1n"),
        ("128974848", "128974848"),
        ("129M", "129M"),
        ("16Ei", "9223372036854775807"),
        ("7Ei", "7Ei"),
        ("160000000000000.0000000001Pi", "9223372036854775807"),
    ];
    for (from, to) in cases {
        assert_eq!(from.parse::<Quantity>().unwrap().to_string(), to, "{from}");
    }
}

#[test]
fn text_that_is_no_quantity_is_refused() {
    for text in [
        "", "abc", "1.2.3", "1KI", "1mi", "--1", "1 Gi", "1e", "e3", ".", "0x1",
    ] {
        assert!(text.parse::<Quantity>().is_err(), "{text}");
    }
}

#[test]
fn quantities_compare_and_add_across_forms() {
    let q = |s: &str| s.parse::<Quantity>().unwrap();
    assert!(q("1Gi") > q("1G"));
    assert_eq!(q("1"), q("1000m"));
    assert_eq!((q("100m") + q("1")).to_string(), "1100m");
    assert_eq!((Quantity::ZERO + q("1Gi") + q("1Gi")).to_string(), "2Gi");
    assert_eq!(q("1500m").to_units(), 2);
    assert_eq!(q("1.0001m").round_up_milli().to_string(), "2m");
    assert_eq!(q("1u").to_milli(), 1);
}

#[test]
fn stored_forms_are_those_of_release_0_1_0() {
    for (text, expected) in [
        ("0", "0"),
        ("-0", "0"),
        ("0.5", "500m"),
        (".5", "500m"),
        ("5.", "5"),
        ("+2", "2"),
        ("-1.5", "-1500m"),
        ("1000m", "1"),
        ("100m", "100m"),
        ("0.001", "1m"),
        ("1000", "1k"),
        ("1024", "1024"),
        ("1024Mi", "1Gi"),
        ("1.5Gi", "1536Mi"),
        ("0.5Gi", "512Mi"),
        ("0.5Ki", "512"),
        ("0.5Mi", "512Ki"),
        ("128Mi", "128Mi"),
        ("512Ki", "512Ki"),
        ("1Ei", "1Ei"),
        ("12e6", "12e6"),
        ("1E3", "1e3"),
        ("1e2", "100"),
        ("0.1n", "1n"),
        ("1.0000000001", "1000000001n"),
        ("5E", "5E"),
        ("100E", "100E"),
        ("16Ei", "9223372036854775807"),
        ("1.2Gi", "1288490188800m"),
    ] {
        assert_eq!(canonical(text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn errors_tell_a_bad_suffix_from_a_bad_number() {
    for text in ["", "abc", "1.2.3", "--1", " 1", "1 ", "1e+-2", "1Gib!"] {
        assert_eq!(canonical(text), Err(ParseError::Format), "{text:?}");
    }
    for text in ["1ki", "1mm", "1Kii", "1K", "5iM"] {
        assert_eq!(canonical(text), Err(ParseError::Suffix), "{text:?}");
    }
}

proptest::proptest! {
    #[test]
    fn the_canonical_form_is_its_own(text in "[+-]?[0-9]{0,40}[.]?[0-9]{0,40}([EPTGMk]|[EPTGMK]i|[num]|[eE]-?[0-9]{1,11})?") {
        if let Ok(once) = canonical(&text) {
            // A binary quantity that is not a multiple of 1024 is printed without a suffix, so it parses back
            // as a decimal one.
            let form = if text.ends_with('i') { canonical(&once).unwrap() } else { once.clone() };
            proptest::prop_assert_eq!(canonical(&form), Ok(form.clone()));
        }
    }
}

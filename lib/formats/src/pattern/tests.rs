//! Compares generated expressions with `regex`, and checks their bounds.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::*;

fn expression(random: &mut StdRng, depth: u32) -> String {
    const LEAVES: [&str; 17] = [
        "a", "b", "B", "/", "ab", ".", r"\w", r"\W", "[^/]", "[a-b]", "^", "$", r"\b", "", "()", "(?i)", "é",
    ];
    const REPEATS: [&str; 8] = ["*", "+", "?", "*?", "{2}", "{0}", "{1,3}", "{40,}"];
    if depth == 0 {
        return (*LEAVES.choose(random).unwrap()).to_owned();
    }
    let [one, other] = [(); 2].map(|()| {
        let depth = random.random_range(0..depth);
        expression(random, depth)
    });
    match random.random_range(0..7) {
        0 => format!("{one}|{other}"),
        1 => format!("({one}){other}"),
        2 => format!("({one}){}", REPEATS.choose(random).unwrap()),
        3 => format!(
            "(?{}:{one}){other}",
            ["i", "-i", "m", "-s", "U", "-u"].choose(random).unwrap()
        ),
        _ => one + &other,
    }
}

fn text(random: &mut StdRng, length: usize) -> Vec<u8> {
    (0..length)
        .map(|_| *b"aaabbAB/\n\xff".choose(random).unwrap())
        .collect()
}

fn memory(pattern: &Pattern) -> usize {
    size_of::<CompiledPattern>() + pattern.as_str().len() + pattern.0.nfa.as_ref().unwrap().memory_usage()
}

#[test]
fn generated_expressions_match_and_capture_as_in_regex() {
    let random = &mut StdRng::seed_from_u64(1);
    let mut matches = 0;
    for _ in 0..400 {
        let source = expression(random, 5);
        for (extent, wrapped) in [
            (Extent::Whole, format!("^(?:{source})$")),
            (Extent::Prefix, format!("^(?i:{source})")),
            (Extent::Anywhere, source.clone()),
        ] {
            let Ok(pattern) = Pattern::new(&source, extent) else {
                continue;
            };
            let mut builder = regex::bytes::RegexBuilder::new(&wrapped);
            let reference = builder.unicode(false).dot_matches_new_line(true).build().unwrap();
            for length in 0..8 {
                let value = text(random, length);
                let steps = Steps::default();
                let expected = reference.captures(&value);
                assert_eq!(
                    pattern.matches(&value, &steps),
                    expected.is_some(),
                    "{wrapped} {value:?}"
                );
                matches += usize::from(expected.is_some());
                let found = pattern.captures(&value, &steps);
                for number in 0..=MAX_GROUP as usize {
                    assert_eq!(
                        found.as_ref().and_then(|groups| groups.get(number)),
                        expected
                            .as_ref()
                            .and_then(|groups| Some(groups.get(number)?.as_bytes())),
                        "${number} of {wrapped} in {value:?}"
                    );
                }
            }
        }
    }
    assert!(matches > 1000, "{matches}");
}

#[test]
fn no_expression_takes_more_memory_than_its_cost_or_has_more_than_ten_groups() {
    let random = &mut StdRng::seed_from_u64(2);
    let mut compiled = 0;
    for _ in 0..1000 {
        let count = *[1, 1, 5, 60].choose(random).unwrap();
        let source = expression(random, 3).repeat(count);
        if let Ok(pattern) = Pattern::prefix(&source) {
            compiled += 1;
            assert!(memory(&pattern) <= Pattern::cost(&source), "{source}");
            assert!(pattern.0.nfa.as_ref().unwrap().group_info().all_group_len() <= 10);
        }
    }
    assert!(compiled > 900, "{compiled}");
}

#[test]
fn the_steps_suffice_for_usual_sites_and_end_a_costly_match() {
    let random = &mut StdRng::seed_from_u64(3);
    let steps = Steps::default();
    let long = [b"/app/".to_vec(), text(random, 8000)].concat();
    for number in 0..5000 {
        let other = Pattern::prefix(&format!("/app{number}(/|$)(.*)")).unwrap();
        assert!(!other.matches(&long, &steps));
    }
    let cookie = Pattern::whole(".*canary=always.*").unwrap();
    assert!(cookie.matches(&[&text(random, 16_000)[..], b"canary=always"].concat(), &steps));
    let wide = Pattern::prefix("/app(/|$)(.*)|[0-9]{200}").unwrap();
    assert_eq!(wide.captures(&long, &steps).unwrap().get(2), Some(&long[5..]));
    assert!(!steps.are_exhausted());

    let costly = Pattern::prefix(".*(.?){200}z").unwrap();
    assert!(!costly.matches(&long, &steps) && steps.are_exhausted());
    // The first match is cheap, but the groups of the longest one are not.
    let steps = Steps::default();
    let costly = Pattern::prefix("(.*)(.?){200}").unwrap();
    assert!(costly.matches(&long, &steps) && !steps.are_exhausted());
    assert!(costly.captures(&long, &steps).is_none() && steps.are_exhausted());
}

#[test]
fn unicode_large_and_unbalanced_expressions_are_refused() {
    for source in [
        "a)|(b",
        r"(?u)\w",
        r"(a|(?iu:[\s\S]){0})",
        r"(?-i)(?u-i:a)",
        r"\pL",
        "(?=a)",
    ] {
        assert!(
            matches!(Pattern::whole(source), Err(PatternError::Syntax(_))),
            "{source}"
        );
    }
    for source in ["(a{999}){999}", "((a?){999}){999}", &"a".repeat(MAX_LENGTH + 1)] {
        assert_eq!(Pattern::whole(source), Err(PatternError::TooLarge), "{source}");
    }
    let literal = Pattern::literal_prefix("/a.").unwrap();
    let steps = Steps::default();
    assert_eq!(
        literal.captures(b"/a.b", &steps).unwrap().get(0),
        Some(&b"/a."[..])
    );
    assert!(!literal.matches(b"/ab", &steps));
}

//! Label and field selectors in their text form.
#![cfg_attr(feature = "libfuzzer", no_main)]

use skiff_resources::selector::{FieldSelector, LabelSelector};

libfuzzer_sys::fuzz_target!(|data: &[u8]| check(data));

fn check(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(selector) = LabelSelector::parse(&text) {
        selector.matches_with(|key| Some(key).filter(|key| key.len() > 1).map(|_| "1"));
        assert_eq!(LabelSelector::parse(&selector.to_string()), Ok(selector));
    }
    if let Ok(selector) = FieldSelector::parse(&text) {
        assert_eq!(FieldSelector::parse(&selector.to_string()), Ok(selector));
    }
}

#[cfg(not(feature = "libfuzzer"))]
fn main() {
    skiff_fuzz::replay(check);
}

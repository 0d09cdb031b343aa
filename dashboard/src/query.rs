//! The text of the search field: a label selector as for `kubectl get -l`, and words to look for.

use skiff_resources::selector::LabelSelector;

/// A parsed search. The default matches everything.
#[derive(Default)]
pub struct Query {
    selectors: Vec<LabelSelector>,
    /// The other words, in lower case.
    words: Vec<String>,
}

impl Query {
    pub fn parse(text: &str) -> Self {
        let mut query = Self::default();
        // A selector may have spaces, as `app in (a, b)` does.
        if let Some(selector) = selector(text) {
            query.selectors.push(selector);
            return query;
        }
        for word in text.split_whitespace() {
            match selector(word) {
                Some(selector) => query.selectors.push(selector),
                None => query.words.push(word.to_lowercase()),
            }
        }
        query
    }

    /// Takes every part as a word, for things without labels.
    pub fn from_words(text: &str) -> Self {
        let words = text.split_whitespace().map(str::to_lowercase).collect();
        Self {
            selectors: Vec::new(),
            words,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.selectors.is_empty() && self.words.is_empty()
    }

    /// Whether the selectors match the labels that `label` looks up.
    pub fn selects<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.selectors
            .iter()
            .all(|selector| selector.matches_with(&label))
    }

    /// Whether every word occurs in one of the texts.
    pub fn is_found_in(&self, texts: &[impl AsRef<str>]) -> bool {
        let mut words = self.words.iter();
        words.all(|word| {
            texts
                .iter()
                .any(|text| text.as_ref().to_lowercase().contains(word))
        })
    }

    /// Whether the search is about an image or a `key=value` label.
    pub fn mentions(&self, term: &str) -> bool {
        let key = term.split_once('=').map(|(key, _)| key);
        let mut requirements = self.selectors.iter().flat_map(LabelSelector::requirements);
        requirements.any(|it| Some(it.key()) == key)
            || self.words.iter().any(|word| term.to_lowercase().contains(word))
    }
}

/// Parses a selector with an operator. A bare word would be a selector too, but is meant as a part of a name.
fn selector(text: &str) -> Option<LabelSelector> {
    if !text.contains(['=', '!', '(', '<', '>']) {
        return None;
    }
    LabelSelector::parse(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_match_exactly_and_other_words_anywhere() {
        for (text, expected) in [
            ("", true),
            ("app=Web", true),
            ("app=We", false),
            ("app=web", false),
            ("app in (a, Web), !tier", true),
            ("app=Web,tier=a", false),
            ("SHOP app=Web", true),
            ("cart app=Web", false),
            ("a=b=c", false),
        ] {
            let query = Query::parse(text);
            let is_selected = query.selects(|key| (key == "app").then_some("Web"));
            assert_eq!(is_selected && query.is_found_in(&["shop-1"]), expected, "{text}");
        }
    }
}

//! [`Scenario`]: the objects to grow, and the choice of the growths to try.

use rand::{SeedableRng, rngs::StdRng, seq::SliceRandom};
use serde_json::Value;

use crate::{
    Meter, Objects, Report,
    grow::{grow, longest},
    lists::{self, Dimension, List},
    objects::{Refusal, admit},
    rules::name,
    search::Search,
};

/// The most objects of a kind that a scenario gets. Quotas and the size of the store bound their number.
const MAX_COPIES: usize = 5000;

type Distinguish = Box<dyn Fn(usize, &mut Value)>;

/// Objects that refer to each other, and the lists of theirs to grow.
///
/// A list is named by its kind and its path, as in `Pod.spec.containers.env`. The suffix `:length` names the
/// length of one of its values, and `Pod:copies` the number of pods. A prefix of a name selects every list
/// within it, and the methods panic if it selects none.
#[derive(Default)]
pub struct Scenario {
    /// Each object, and whether it is the one of its kind that grows.
    objects: Vec<(Value, bool)>,
    /// Every list of the objects that grow, also those that grow only because another refers to them.
    known: Vec<List>,
    selected: Vec<String>,
    copies: Vec<(String, Distinguish)>,
    unpaired: Vec<String>,
    required: Vec<Vec<String>>,
    sample_size: usize,
}

impl Scenario {
    /// Creates a scenario of which CI tries `sample_size` lists and as many pairs.
    pub fn new(sample_size: usize) -> Self {
        Self {
            sample_size,
            ..Self::default()
        }
    }

    /// Adds an object, and grows all of its lists.
    #[must_use]
    pub fn grow(self, object: Value) -> Self {
        let kind = kind_of(&object).to_owned();
        let mut scenario = self.grow_only(object, &[]);
        let lists = scenario.known.iter().filter(|list| list.kind == kind);
        scenario.selected.extend(lists.map(|list| list.name.clone()));
        scenario
    }

    /// Adds an object, and grows its lists within these paths, such as `metadata.labels`.
    #[must_use]
    pub fn grow_only(mut self, object: Value, paths: &[&str]) -> Self {
        let kind = kind_of(&object);
        let is_second = |(other, grows): &(Value, bool)| *grows && kind_of(other) == kind;
        assert!(!self.objects.iter().any(is_second), "only one {kind} can grow");
        let api_version = object["apiVersion"].as_str().unwrap_or_default();
        self.known.extend(lists::for_kind(api_version, kind));
        for path in paths {
            self.selected.extend(self.names_within(&format!("{kind}.{path}")));
        }
        self.objects.push((object, true));
        self
    }

    /// Adds an object that stays as it is.
    #[must_use]
    pub fn with(mut self, object: Value) -> Self {
        self.objects.push((object, false));
        self
    }

    /// Also grows the number of objects of a kind that `grow` or `grow_only` has added. The copies are of the
    /// object before its growth. Each gets the [`name`] of its index and a UID, and then `distinguish` edits
    /// it.
    #[must_use]
    pub fn copies(mut self, kind: &str, distinguish: impl Fn(usize, &mut Value) + 'static) -> Self {
        self.copies.push((kind.to_owned(), Box::new(distinguish)));
        self.add(List::new(kind, Vec::new(), Dimension::Copies))
    }

    /// Also grows a list of a custom resource, whose schema allows `max_items`. In the path, `[]` marks each
    /// list and `{}` a map, as in `spec.rules[].matches[]`.
    #[must_use]
    pub fn custom_list(self, kind: &str, path: &'static str, max_items: Option<usize>, item: Value) -> Self {
        let mut list = List::new(kind, lists::parse_steps(path), Dimension::Items);
        list.item = Some(item);
        list.max_items = max_items;
        self.add(list)
    }

    fn add(mut self, list: List) -> Self {
        let has_kind = |(object, grows): &(Value, bool)| *grows && kind_of(object) == list.kind;
        assert!(self.objects.iter().any(has_kind), "no {} grows", list.kind);
        self.selected.push(list.name.clone());
        self.known.push(list);
        self
    }

    /// Fills a list from this template, which has the placeholders of `rules.json`.
    #[must_use]
    pub fn item(mut self, list: &str, template: Value) -> Self {
        let found = self.known.iter_mut().find(|known| known.name == list);
        found.unwrap_or_else(|| panic!("no list is named {list}")).item = Some(template);
        self
    }

    /// Also grows this list, without those within it.
    #[must_use]
    pub fn also(mut self, list: &str) -> Self {
        assert!(
            self.known.iter().any(|known| known.name == list),
            "no list is named {list}"
        );
        self.selected.push(list.to_owned());
        self
    }

    /// Does not grow the lists within `prefix`.
    #[must_use]
    pub fn skip(mut self, prefix: &str) -> Self {
        let names = self.names_within(prefix);
        self.selected.retain(|name| !names.contains(name));
        self
    }

    /// Leaves out the pairs that lie wholly within `prefix`, because another scenario has them.
    #[must_use]
    pub fn skip_pairs_within(mut self, prefix: &str) -> Self {
        self.unpaired.extend(self.names_within(prefix));
        self
    }

    /// Adds one list or a pair to every sample, as a regression test.
    #[must_use]
    pub fn always(mut self, lists: &[&str]) -> Self {
        self.required
            .push(lists.iter().map(|name| (*name).to_owned()).collect());
        self
    }

    fn names_within(&self, prefix: &str) -> Vec<String> {
        let lists = self.known.iter().filter(|list| list.is_within(prefix));
        let names: Vec<_> = lists.map(|list| list.name.clone()).collect();
        assert!(!names.is_empty(), "no list is within {prefix}");
        names
    }

    /// Runs the driver on a sample of the growths, or on those that the variable `SKIFF_GROWTH` selects.
    ///
    /// # Panics
    /// If a growth is too costly or tests nothing, or if the driver reads no list.
    #[track_caller]
    pub fn check(&self, driver: impl FnMut(&Objects, &mut Meter)) {
        let selection = std::env::var("SKIFF_GROWTH").unwrap_or_default();
        let report = self.report(&selection, driver);
        let kinds: Vec<_> = self.objects.iter().map(|(object, _)| kind_of(object)).collect();
        let thread = std::thread::current();
        let text = format!("{} {kinds:?}: {report}", thread.name().unwrap_or_default());
        assert!(report.costly.is_empty() && report.invalid.is_empty(), "{text}");
        let is_named = selection.contains(['.', ':']);
        let has_read = report.proportional + report.limited.len() > 0;
        assert!(is_named || has_read, "the driver reads no list: {text}");
        println!("{text}");
    }

    /// Runs the driver on the growths of a selection: `all`, `lists` for each list alone, a number as the
    /// seed of a sample, or the name of a list or two names with a comma. The empty selection is CI's sample.
    pub fn report(&self, selection: &str, mut driver: impl FnMut(&Objects, &mut Meter)) -> Report {
        let mut search = Search::new(self, &mut driver);
        for growth in self.growths(selection) {
            search.judge(&growth);
        }
        search.report
    }

    fn growths(&self, selection: &str) -> Vec<Vec<&List>> {
        let find = |name: &str| self.known.iter().find(|list| list.name == name);
        let lists: Vec<_> = self.selected.iter().filter_map(|name| find(name)).collect();
        let mut singles: Vec<_> = lists.iter().map(|list| vec![*list]).collect();
        let is_unpaired: Vec<_> = lists.iter().map(|l| self.unpaired.contains(&l.name)).collect();
        let mut pairs = Vec::new();
        for second in 0..lists.len() {
            let firsts = (0..second).filter(|first| !(is_unpaired[*first] && is_unpaired[second]));
            pairs.extend(firsts.map(|first| vec![lists[first], lists[second]]));
        }
        let seed = match selection {
            "all" => return [singles, pairs].concat(),
            "lists" => return singles,
            "" => 0,
            names if names.contains(['.', ':']) => {
                return Vec::from_iter(names.split(',').map(find).collect::<Option<Vec<_>>>());
            }
            seed => seed.parse().expect("SKIFF_GROWTH is all, lists, a seed or names"),
        };
        let mut random = StdRng::seed_from_u64(seed);
        for growths in [&mut singles, &mut pairs] {
            growths.shuffle(&mut random);
            growths.truncate(self.sample_size);
        }
        let require = |name: &String| find(name).unwrap_or_else(|| panic!("no list is named {name}"));
        let required = self
            .required
            .iter()
            .map(|names| names.iter().map(require).collect());
        required.chain(singles).chain(pairs).collect()
    }

    /// Yields the name of each growth of a selection, and its objects as a client sends them. Each list has
    /// `size` items, or as many as the limits allow.
    ///
    /// # Panics
    /// If admission refuses a growth for another reason than a limit.
    pub fn generate(&self, selection: &str, size: usize) -> impl Iterator<Item = (String, Vec<Value>)> {
        let growths = self.growths(selection).into_iter();
        let possible =
            growths.filter(|lists| !matches!(lists[..], [first, second] if first.excludes(second)));
        possible.map(move |lists| {
            let names = Vec::from_iter(lists.iter().map(|list| list.name.as_str())).join(",");
            match self.build_near(&lists, size) {
                Ok((_, objects)) => (names, objects.sent),
                Err(refusal) => panic!("{names}: {refusal:?}"),
            }
        })
    }

    /// Returns the objects with each list at `size`, or within a third of what the limits allow, and the
    /// sizes.
    pub(crate) fn build_near(&self, lists: &[&List], size: usize) -> Result<(Vec<usize>, Objects), Refusal> {
        let mut sizes = vec![size; lists.len()];
        loop {
            match self.build(&Vec::from_iter(lists.iter().copied().zip(sizes.iter().copied()))) {
                Err(Refusal::Limit(_)) if sizes.iter().any(|size| *size > 1) => {}
                result => return result.map(|objects| (sizes, objects)),
            }
            let is_refused_alone =
                |at: &usize| sizes[*at] > 1 && self.build(&[(lists[*at], sizes[*at])]).is_err();
            let culprit = (0..lists.len()).find(is_refused_alone);
            for (at, size) in sizes.iter_mut().enumerate() {
                if culprit.is_none_or(|culprit| culprit == at) {
                    *size = size.div_ceil(3);
                }
            }
        }
    }

    /// Returns the admitted objects, with each list grown by its size.
    pub(crate) fn build(&self, sizes: &[(&List, usize)]) -> Result<Objects, Refusal> {
        let mut objects = Objects::default();
        for (original, grows) in &self.objects {
            let is_own = |(list, _): &(&List, usize)| *grows && list.kind == kind_of(original);
            let own = sizes.iter().copied().filter(is_own);
            let (copies, lists): (Vec<_>, Vec<_>) =
                own.partition(|(list, _)| list.dimension == Dimension::Copies);
            if let Some((_, count)) = copies.first() {
                objects.stored.extend(self.copy(original, *count)?);
            }
            let mut sent = original.clone();
            if !lists.is_empty() {
                let of_kind = self.known.iter().filter(|list| list.kind == kind_of(original));
                grow(&mut sent, &lists, &of_kind.cloned().collect::<Vec<_>>());
            }
            let stored = admit(&sent)?;
            for (list, size) in lists {
                check_length(list, size, &stored)?;
            }
            objects.stored.push(stored);
            objects.sent.push(sent);
        }
        Ok(objects)
    }

    fn copy(&self, original: &Value, count: usize) -> Result<Vec<Value>, Refusal> {
        if count > MAX_COPIES {
            return Err(Refusal::Limit(format!("{MAX_COPIES} objects")));
        }
        let admitted = admit(original)?;
        let copy = |index| {
            let mut copy = admitted.clone();
            copy["metadata"]["name"] = name(index).into();
            copy["metadata"]["uid"] = format!("{}-{}", kind_of(original), name(index)).into();
            for (_, distinguish) in self.copies.iter().filter(|(kind, _)| kind == kind_of(original)) {
                distinguish(index, &mut copy);
            }
            copy
        };
        Ok((1..=count).map(copy).collect())
    }
}

/// Requires the stored object to have the grown list, within the limit of a custom resource's schema.
fn check_length(list: &List, size: usize, stored: &Value) -> Result<(), Refusal> {
    let length = longest(stored, &list.steps);
    let is_moved = lists::rules(&list.steps).any(|rule| rule.moved);
    match list.max_items {
        Some(max) if length > max => Err(Refusal::Limit(format!("{} has at most {max} items", list.name))),
        _ if list.dimension == Dimension::Items && length < size && !is_moved => {
            Err(Refusal::Invalid(format!("admission drops {}", list.name)))
        }
        _ => Ok(()),
    }
}

fn kind_of(object: &Value) -> &str {
    object["kind"].as_str().expect("an object has a kind")
}

//! Decides which images may be deleted without being named by a user. A prune and the garbage collection
//! share the rule, which is [`Survey::allows_removal`].
//!
//! | an image that no local pod uses | may be deleted |
//! | --- | --- |
//! | a cluster image that is still needed, and that no holder has confirmed | never |
//! | imported, and still has a name | never |
//! | imported, and replaced | if the server has answered that no object names its digest or ID |
//! | pulled from the cluster, and still has its tag | if a holder has confirmed it |
//! | any other pulled image | always, also without an answer |

use std::collections::BTreeSet;

use skiff_protocol::image::{Usage, UsageQuery};

use crate::{
    Error, ImageStore, Origin,
    index::{Index, Record},
};

/// The most replaced imports that one query covers, so that it fits into a request. The others stay until a
/// later survey.
const MAX_REPLACED: usize = 4096;

/// The cluster's answer about the images that the store had at one moment. The default has no answer, and
/// allows only the removal of images that a registry has served.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    query: UsageQuery,
    usage: Usage,
    /// The tags that were copied from the cluster, each after the ID of the image that had it.
    tagged: Vec<(String, String)>,
}

/// A [`Survey`] that awaits the cluster's answer.
#[derive(Debug)]
pub struct PendingSurvey(Survey);

impl PendingSurvey {
    /// Returns the query for a server.
    pub fn query(&self) -> &UsageQuery {
        &self.0.query
    }

    /// Completes the survey with the server's answer.
    pub fn answered(self, usage: Usage) -> Survey {
        Survey { usage, ..self.0 }
    }
}

impl Survey {
    /// Returns whether an image may be deleted once no pod of this machine uses it.
    pub(crate) fn allows_removal(&self, id: &str, record: &Record) -> bool {
        let is_imported = record.used.is_none();
        if is_imported && !record.is_dangling() {
            return false;
        }
        let has_cluster_tag = cluster_tags(record).next().is_some();
        let asked = if is_imported {
            &self.query.searched
        } else {
            &self.query.digests
        };
        // The answer says nothing about an image that has arrived or changed since the query.
        if !digests(id, record).all(|digest| asked.contains(digest)) {
            return !is_imported && !has_cluster_tag;
        }
        let is_in = |set| is_among(set, id, record);
        if is_in(&self.usage.lost) {
            false
        } else if is_imported {
            !is_in(&self.usage.named)
        } else {
            !has_cluster_tag || is_in(&self.usage.held)
        }
    }

    /// Returns whether the cluster has removed the tag or moved it to another image, and no object names this
    /// image. The pods of other nodes that share the store restart by the tag, and name the image in their
    /// status.
    fn is_stale(&self, id: &str, record: &Record, tag: &str) -> bool {
        let is_elsewhere = match self.usage.tags.get(tag) {
            Some(Some(current)) => digests(id, record).all(|digest| digest != current),
            Some(None) => true,
            // A restore from an earlier backup also makes a tag unknown.
            None => false,
        };
        is_elsewhere && !is_among(&self.usage.named, id, record)
    }
}

impl ImageStore {
    /// Starts a survey of the images that the store has now; blocks.
    pub fn survey(&self) -> Result<PendingSurvey, Error> {
        let mut survey = Survey::default();
        let mut replaced = 0;
        for (id, record) in &Index::read(&self.inner.config.dir)?.images {
            let is_replaced = record.used.is_none() && record.is_dangling();
            if is_replaced {
                replaced += 1;
                if replaced > MAX_REPLACED {
                    continue;
                }
            }
            let own = || digests(id, record).map(str::to_owned);
            survey.query.digests.extend(own());
            if is_replaced || cluster_tags(record).next().is_some() {
                survey.query.searched.extend(own());
            }
            for tag in cluster_tags(record) {
                survey.query.tags.insert(tag.clone());
                survey.tagged.push((id.clone(), tag.clone()));
            }
        }
        Ok(PendingSurvey(survey))
    }

    /// Drops the tags that the cluster has moved or removed, except from the images that `in_use` names;
    /// blocks. Returns the cluster's tags that the store still has.
    pub fn forget_stale_tags(&self, survey: &Survey, in_use: &[String]) -> Result<BTreeSet<String>, Error> {
        Index::update(&self.inner.config.dir, |index| {
            for (id, tag) in &survey.tagged {
                // The tag may have been imported again since the query.
                let is_stale = index.images.get(id).is_some_and(|record| {
                    record.origins.get(tag) == Some(&Origin::Cluster) && survey.is_stale(id, record, tag)
                });
                if is_stale && !index.is_named_by(id, in_use) {
                    index.untag(tag);
                }
            }
            Ok(index.images.values().flat_map(cluster_tags).cloned().collect())
        })
    }
}

fn cluster_tags(record: &Record) -> impl Iterator<Item = &String> {
    let origins = record.origins.iter();
    origins.filter_map(|(tag, origin)| (*origin == Origin::Cluster).then_some(tag))
}

/// Returns an image's ID, and the digests of its manifests and indexes.
fn digests<'a>(id: &'a str, record: &'a Record) -> impl Iterator<Item = &'a str> {
    let names = record.digests.iter().chain(&record.inner_digests);
    names.filter_map(|name| Some(name.split_once('@')?.1)).chain([id])
}

fn is_among(set: &BTreeSet<String>, id: &str, record: &Record) -> bool {
    digests(id, record).any(|digest| set.contains(digest))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::{Config, index::Names, testing};

    const TAG: &str = "r.test/app:1";

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Source {
        Registry,
        Cluster,
        PushedImport,
        LocalImport,
    }

    fn digest(number: u8) -> String {
        format!("sha256:{number:064}")
    }

    /// Gives [`TAG`] to the image whose manifest has the digest `number`.
    fn add(store: &ImageStore, number: u8, source: Source) {
        let layer = format!("test-survey-{number}");
        std::fs::create_dir_all(store.layer_dir(&layer)).unwrap();
        let is_pulled = matches!(source, Source::Registry | Source::Cluster);
        let record = Record {
            layers: vec![layer],
            used: is_pulled.then_some(SystemTime::UNIX_EPOCH),
            ..Record::default()
        };
        let names = Names {
            origin: match source {
                Source::Registry => None,
                Source::Cluster | Source::PushedImport => Some(Origin::Cluster),
                Source::LocalImport => Some(Origin::Imported(SystemTime::now())),
            },
            ..Names::new(&[TAG.parse().unwrap()], &[digest(number)])
        };
        store.add(&digest(100 + number), record, &names).unwrap().unwrap();
    }

    /// Returns whether image 1 is deleted. Disk pressure and a prune must agree on that.
    fn is_deleted(prepare: impl Fn(&ImageStore) -> Survey) -> bool {
        let [freed, pruned] = [true, false].map(|is_full| {
            let (_dir, store) = testing::store(Config::default());
            let survey = prepare(&store);
            store.forget_stale_tags(&survey, &[]).unwrap();
            if is_full {
                store.free(u64::MAX, SystemTime::now(), &survey).unwrap();
            } else {
                store.prune(true, &[], &survey).unwrap();
            }
            store.find(&digest(101)).unwrap().is_none()
        });
        assert_eq!(freed, pruned);
        freed
    }

    #[test]
    fn an_image_goes_only_if_it_can_be_fetched_again_or_is_known_to_be_obsolete() {
        use Source::*;
        let one = || BTreeSet::from([digest(1)]);
        let usage = |tag: Option<Option<u8>>| Usage {
            tags: Iterator::collect(tag.into_iter().map(|to| (TAG.to_owned(), to.map(digest)))),
            ..Usage::default()
        };
        let held = Usage {
            held: one(),
            ..usage(Some(Some(1)))
        };
        let lost = Usage {
            lost: one(),
            ..usage(None)
        };
        let named = |tag| Usage {
            named: one(),
            ..usage(Some(tag))
        };
        // Each row has the sources whose image goes with its tag, and those whose image goes once replaced.
        let all = [Registry, Cluster, PushedImport, LocalImport];
        let rows: [(_, _, &[Source], &[Source]); 8] = [
            ("no answer", None, &all[..1], &all[..2]),
            ("unknown", Some(usage(None)), &all[..1], &all),
            ("held", Some(held), &all[..2], &all),
            ("lost", Some(lost), &[], &[]),
            ("moved", Some(usage(Some(Some(2)))), &all[..3], &all),
            ("removed", Some(usage(Some(None))), &all[..3], &all),
            ("moved and named", Some(named(Some(2))), &all[..1], &all[..2]),
            ("removed and named", Some(named(None)), &all[..1], &all[..2]),
        ];
        for (what, usage, tagged, replaced) in rows {
            for source in all {
                for (is_replaced, going) in [(false, tagged), (true, replaced)] {
                    let is_gone = is_deleted(|store| {
                        add(store, 1, source);
                        if is_replaced {
                            add(store, 2, LocalImport);
                        }
                        let pending = store.survey().unwrap();
                        usage
                            .clone()
                            .map_or_else(Survey::default, |usage| pending.answered(usage))
                    });
                    let case = format!("{what}, {source:?}, replaced: {is_replaced}");
                    assert_eq!(is_gone, going.contains(&source), "{case}");
                }
            }
        }
    }

    #[test]
    fn an_answer_does_not_count_for_what_happened_after_its_query() {
        let removed = || Usage {
            tags: [(TAG.to_owned(), None)].into(),
            ..Usage::default()
        };
        let histories: [(&[_], &[_]); 3] = [
            (&[(1, Source::LocalImport)], &[(2, Source::LocalImport)]),
            (&[(1, Source::PushedImport)], &[(1, Source::LocalImport)]),
            (&[(2, Source::PushedImport)], &[(1, Source::PushedImport)]),
        ];
        for (before, after) in histories {
            let is_gone = is_deleted(|store| {
                before
                    .iter()
                    .for_each(|&(number, source)| add(store, number, source));
                let pending = store.survey().unwrap();
                after
                    .iter()
                    .for_each(|&(number, source)| add(store, number, source));
                pending.answered(removed())
            });
            assert!(!is_gone, "{before:?}, then {after:?}");
        }
    }

    #[test]
    fn a_query_fits_into_a_request_however_many_imports_were_replaced() {
        let (_dir, store) = testing::store(Config::default());
        let mut index = Index::default();
        for number in 0..3 * MAX_REPLACED {
            let record = Record {
                digests: vec![format!("r.test/app@sha256:a{number:063}")],
                inner_digests: vec![format!("r.test/app@sha256:b{number:063}")],
                replaced: true,
                ..Record::default()
            };
            index.images.insert(format!("sha256:c{number:063}"), record);
        }
        index.write(&store.inner.config.dir).unwrap();
        let pending = store.survey().unwrap();
        assert!(serde_json::to_vec(pending.query()).unwrap().len() < 2 << 20);
        let survey = pending.answered(Usage::default());
        let images = index.images.iter();
        let allowed = images.filter(|(id, record)| survey.allows_removal(id, record));
        assert_eq!(allowed.count(), MAX_REPLACED);
    }

    #[test]
    fn a_removed_tag_stays_for_the_restarts_of_its_pods() {
        let (_dir, store) = testing::store(Config::default());
        add(&store, 1, Source::Cluster);
        let survey = store.survey().unwrap().answered(Usage {
            tags: [(TAG.to_owned(), None)].into(),
            ..Usage::default()
        });
        let left = |in_use: &[String]| store.forget_stale_tags(&survey, in_use).unwrap().len();
        assert_eq!(left(&[TAG.to_owned()]), 1);
        assert_eq!(left(&[]), 0);
    }
}

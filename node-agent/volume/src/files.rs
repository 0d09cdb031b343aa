//! Turns the sources of a volume into its files. No I/O.
//!
//! A pod can name one value many times. So files share their content, and their size is checked before they
//! are listed.

use std::{collections::HashMap, sync::Arc};

use k8s_openapi::api::core::v1::{Container, DownwardAPIVolumeFile, KeyToPath, Pod};
use parking_lot::Mutex;
use skiff_pod_spec::{downward, path, pod};

use crate::{
    atomic::{File, Files},
    error::Error,
    objects::Data,
    space::{self, Space},
};

/// The mode and owner of files.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ownership {
    pub mode: u32,
    pub owner: Option<u32>,
}

impl Ownership {
    pub const DEFAULT: Self = Self {
        mode: 0o644,
        owner: None,
    };

    /// Overrides the settings that are given.
    pub fn with(self, mode: Option<i32>, user: Option<i64>) -> Self {
        Self {
            mode: mode.map_or(self.mode, |mode| mode.cast_unsigned() & 0o777),
            owner: user.and_then(|uid| uid.try_into().ok()).or(self.owner),
        }
    }
}

/// The content of one source of a volume.
pub(super) enum Content<'a> {
    /// A file for every key.
    AllKeys(Arc<Data>),
    /// Some keys of an object, at the paths of `items`.
    Items {
        data: Arc<Data>,
        items: &'a [KeyToPath],
        is_optional: bool,
        /// The kind and name of the object, for errors.
        object: String,
    },
    Downward(&'a [DownwardAPIVolumeFile]),
}

/// A source's content, with the defaults of its files.
pub(super) type Part<'a> = (Content<'a>, Ownership);

/// The texts of the downward API by their `fieldPath`, for one version of a pod.
#[derive(Debug, Default)]
pub(crate) struct Fields(Mutex<HashMap<String, Arc<[u8]>>>);

/// The inputs of a volume's files, besides its sources.
pub(super) struct Assembler<'a> {
    pub pod: &'a Pod,
    pub facts: &'a downward::Facts,
    pub fields: &'a Fields,
    pub space: &'a Space,
}

impl Assembler<'_> {
    /// Returns the files of a volume, and the bytes of space that it has reserved for them.
    pub fn assemble(&self, volume: &str, parts: &[Part<'_>]) -> Result<(Files, usize), Error> {
        let bytes = self.space.reserve(pod::uid(self.pod), volume, |room| {
            let mut bytes = 0;
            self.visit(parts, |path, content, _| {
                bytes += space::file_bytes(path, content.len());
                if bytes > room {
                    Err(Error::TooManyBytes)
                } else {
                    Ok(())
                }
            })?;
            Ok(bytes)
        })?;
        let mut files = Files::new();
        self.visit(parts, |name, content, Ownership { mode, owner }| {
            let content = Arc::clone(content);
            files.insert(path::relative(name), File { content, mode, owner });
            Ok(())
        })?;
        Ok((files, bytes))
    }

    fn visit(
        &self,
        parts: &[Part<'_>],
        mut each: impl FnMut(&str, &Arc<[u8]>, Ownership) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for (content, defaults) in parts {
            match content {
                Content::AllKeys(data) => data
                    .iter()
                    .try_for_each(|(key, value)| each(key, value, *defaults))?,
                Content::Items {
                    data,
                    items,
                    is_optional,
                    object,
                } => {
                    for item in *items {
                        match data.get(&item.key) {
                            Some(value) => each(&item.path, value, defaults.with(item.mode, item.user))?,
                            None if *is_optional => {}
                            None => {
                                return Err(Error::MissingKey {
                                    object: object.clone(),
                                    key: item.key.clone(),
                                });
                            }
                        }
                    }
                }
                Content::Downward(items) => {
                    for item in *items {
                        let text = self.downward(item).map_err(Error::Field)?;
                        each(&item.path, &text, defaults.with(item.mode, item.user))?;
                    }
                }
            }
        }
        Ok(())
    }

    fn downward(&self, item: &DownwardAPIVolumeFile) -> Result<Arc<[u8]>, downward::Error> {
        if let Some(reference) = &item.field_ref {
            let mut known = self.fields.0.lock();
            if let Some(text) = known.get(&reference.field_path) {
                return Ok(Arc::clone(text));
            }
            let text = downward::pod(self.pod, &reference.field_path, self.facts)?;
            let text: Arc<[u8]> = text.into_bytes().into();
            known.insert(reference.field_path.clone(), Arc::clone(&text));
            return Ok(text);
        }
        let Some(reference) = &item.resource_field_ref else {
            return Ok(Arc::default());
        };
        let text = downward::resource(self.pod, &Container::default(), reference, self.facts)?;
        Ok(text.into_bytes().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(key: &str, path: &str, mode: Option<i32>) -> KeyToPath {
        KeyToPath {
            key: key.into(),
            path: path.into(),
            mode,
            ..KeyToPath::default()
        }
    }

    fn files(content: Content<'_>) -> Result<Files, Error> {
        let assembler = Assembler {
            pod: &Pod::default(),
            facts: &downward::Facts::new("node", Vec::new(), Vec::new(), &Default::default()),
            fields: &Fields::default(),
            space: &Space::default(),
        };
        Ok(assembler.assemble("v", &[(content, Ownership::DEFAULT)])?.0)
    }

    fn select(data: &Arc<Data>, items: &[KeyToPath], is_optional: bool) -> Result<Files, Error> {
        files(Content::Items {
            data: Arc::clone(data),
            items,
            is_optional,
            object: "configmap n/m".into(),
        })
    }

    #[test]
    fn items_choose_keys_paths_and_modes() {
        let data = Arc::new(Data::from([
            ("a".into(), (*b"1").into()),
            ("b".into(), (*b"2").into()),
        ]));
        assert_eq!(files(Content::AllKeys(Arc::clone(&data))).expect("all").len(), 2);
        let one = select(&data, &[item("a", "./d/f", Some(0o400))], false).expect("one");
        assert_eq!(one["d/f"], File::new(b"1".to_vec(), 0o400));
        let missing = [item("z", "z", None)];
        assert!(select(&data, &missing, false).is_err());
        assert!(select(&data, &missing, true).expect("optional").is_empty());
    }

    #[test]
    fn files_share_their_content_and_their_total_size_is_limited() {
        let data = Arc::new(Data::from([("a".into(), vec![0; 1_000_000].into())]));
        let items = Vec::from_iter((0..500).map(|index| item("a", &index.to_string(), None)));
        let few = select(&data, &items[..60], false).expect("within the limit");
        assert!(few.values().all(|file| Arc::ptr_eq(&file.content, &data["a"])));
        assert!(matches!(select(&data, &items, false), Err(Error::TooManyBytes)));
    }
}

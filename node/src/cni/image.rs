//! The JSON documents of an OCI image. The engines are written in Go, so they ignore the case of a key and merge
//! repeated keys. This parser does the same, or an image could pass its labels off as the user's labels.

use std::fmt;

use serde::Deserializer;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Result, from_slice, from_str};

/// The digests in a manifest, or in an index of manifests.
#[derive(Debug)]
pub(super) struct Manifest {
    pub(super) manifests: Vec<String>,
    pub(super) configs: Vec<String>,
}

impl Manifest {
    pub(super) fn parse(content: &[u8]) -> Result<Self> {
        let root = [from_slice(content)?];

        let mut manifests = Vec::new();
        for list in values(&root, "MANIFESTS")? {
            manifests.extend(digests(&from_str::<Vec<&RawValue>>(list.get())?)?);
        }
        Ok(Self { manifests, configs: digests(&values(&root, "CONFIG")?)? })
    }
}

/// Returns the keys and values of the labels in an image's configuration.
pub(super) fn labels(config: &[u8]) -> Result<Vec<(String, String)>> {
    let mut labels = Vec::new();

    for object in values(&values(&[from_slice(config)?], "CONFIG")?, "LABELS")? {
        for (key, value) in object.deserialize_map(Entries)? {
            labels.push((key, from_str(value.get())?));
        }
    }
    Ok(labels)
}

fn digests(descriptors: &[&RawValue]) -> Result<Vec<String>> {
    values(descriptors, "DIGEST")?.into_iter().map(|digest| from_str(digest.get())).collect()
}

/// Returns all values of a key in some objects.
fn values<'a>(objects: &[&'a RawValue], key_in_capitals: &str) -> Result<Vec<&'a RawValue>> {
    let mut found = Vec::new();

    for &object in objects {
        let entries = object.deserialize_map(Entries)?.into_iter();
        found.extend(entries.filter(|(key, _)| key.to_uppercase() == key_in_capitals).map(|(_, value)| value));
    }
    Ok(found)
}

/// Reads all entries of an object, except for the entries with `null`.
struct Entries;

impl<'de> Visitor<'de> for Entries {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> std::result::Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some((key, value)) = object.next_entry::<String, Option<&'de RawValue>>()? {
            entries.extend(value.map(|value| (key, value)));
        }
        Ok(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = r#"{"config": {"Labels": {"a": "1"}, "labelſ": {"b": "2"}}, "config": {"Labels": null}}"#;
    const INDEX: &str =
        r#"{"manifests": [{"digest": "a", "Digest": "b"}, {"digest": "c"}], "Config": {"digest": "d"}}"#;

    #[test]
    fn the_spelling_of_a_key_hides_nothing() {
        assert_eq!(labels(CONFIG.as_bytes()).unwrap(), [("a".into(), "1".into()), ("b".into(), "2".into())]);

        let index = Manifest::parse(INDEX.as_bytes()).unwrap();
        assert_eq!(index.manifests, ["a", "b", "c"]);
        assert_eq!(index.configs, ["d"]);
    }

    #[test]
    fn fuzz_image() {
        pontoon_fuzz::run(&[CONFIG.into(), INDEX.into()], |input| {
            let _ = Manifest::parse(input);
            let Ok(found) = labels(input) else { return };

            let plain: serde_json::Value = from_slice(input).unwrap_or_default();
            for (key, value) in plain["config"]["Labels"].as_object().into_iter().flatten() {
                assert!(value.is_null() || found.iter().any(|label| label.0 == *key && *value == label.1), "{key}");
            }
        });
    }
}

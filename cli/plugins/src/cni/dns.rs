//! The settings for a container's resolv.conf. The engine writes that file, and takes the settings from the result.

use serde_json::{Map, Value};

use super::Config;
use super::error::CniError;

/// Name of the capability, and of the key in a CNI file and in a result.
pub(super) const KEY: &str = "dns";
/// Keys of the capability, each with its key in a result.
const OF_CAPABILITY: [(&str, &str); 3] = [("servers", "nameservers"), ("searches", "search"), ("options", "options")];

/// Returns the settings of the CNI file. A container's own values in `runtimeConfig` win.
pub(super) fn settings(config: &Config) -> Result<Map<String, Value>, CniError> {
    let mut settings: Map<String, Value> = config.get(KEY)?;
    let runtime: Value = config.get("runtimeConfig")?;

    for (given, key) in OF_CAPABILITY {
        if let Some(list) = list(&runtime[KEY], given) {
            settings.retain(|other, _| !other.eq_ignore_ascii_case(key));
            settings.insert(key.to_owned(), list.clone().into());
        }
    }
    Ok(settings)
}

/// Returns the servers in the settings of a result.
pub(super) fn servers(settings: &Value) -> Vec<String> {
    list(settings, "nameservers").into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Returns a list with any items. Programs in Go write keys with capitals, and ignore their case.
fn list<'a>(object: &'a Value, key: &str) -> Option<&'a Vec<Value>> {
    let (_, value) = object.as_object()?.iter().find(|(own, _)| own.eq_ignore_ascii_case(key))?;
    value.as_array().filter(|list| !list.is_empty())
}

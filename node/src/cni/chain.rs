//! The plugins that a CNI file chains to Pontoon's, and that cannot work there.

use serde_json::Value;

/// Settings of a chained plugin that would fail, have no effect, or be undone by the reconcile loop.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ChainConflict {
    pub(super) plugin: &'static str,
    is_in: Condition,
    pub(super) why: &'static str,
    pub(super) cure: &'static str,
}

/// The settings with which a plugin conflicts.
#[derive(Debug, PartialEq, Eq)]
enum Condition {
    /// One of these keys. In exactly this spelling, the key fails the start.
    Key(&'static [&'static str]),
    /// Ports of the engine, or of the file.
    Ports,
    /// An `ingressPolicy` other than `open`.
    Isolation,
}

const CONFLICTS: &[ChainConflict] = &[
    ChainConflict {
        plugin: "tuning",
        is_in: Condition::Key(&["mac", "mtu"]),
        why: "the other hosts must know the MAC and the MTU",
        cure: "remove both keys; use MAC in CNI_ARGS, and the MTU of the network",
    },
    ChainConflict {
        plugin: "bandwidth",
        is_in: Condition::Key(&["ingressRate", "egressRate"]),
        why: "the interface has no peer in the host's namespace",
        cure: "remove that plugin from the file",
    },
    ChainConflict {
        plugin: "portmap",
        is_in: Condition::Ports,
        why: "its rules lead the host's ports to addresses that the host cannot reach",
        cure: r#"stop the containers that have ports, remove portmap from the file, and give the plugin pontoon "capabilities": {"portMappings": true}"#,
    },
    ChainConflict {
        plugin: "firewall",
        is_in: Condition::Isolation,
        why: "its ingressPolicy isolates no container, and takes the host's eth0 for a bridge",
        cure: "remove that plugin from the file; pontoon policy isolates containers",
    },
];

/// Returns the value of a key in any case, as the plugins in Go read it; `null` without the key.
pub(super) fn field<'a>(object: &'a Value, key: &str) -> &'a Value {
    let in_other_case = || object.as_object()?.iter().find(|(other, _)| other.eq_ignore_ascii_case(key));
    object.get(key).or_else(|| Some(in_other_case()?.1)).unwrap_or(&Value::Null)
}

/// Returns whether an engine gives the ports of a container to a plugin.
pub(super) fn gets_ports(plugin: &Value) -> bool {
    field(plugin, "capabilities")["portMappings"] == true
}

/// Returns the conflicts of a file's plugins.
pub(super) fn conflicts(plugins: &[Value]) -> Vec<&'static ChainConflict> {
    CONFLICTS.iter().filter(|conflict| plugins.iter().any(|plugin| conflict.concerns(plugin))).collect()
}

/// Returns the conflict that fails a start. Containers have always started with the other conflicts, which only warn.
pub(super) fn refusal(plugins: &[Value]) -> Option<&'static ChainConflict> {
    CONFLICTS.iter().find(|conflict| {
        let Condition::Key(keys) = conflict.is_in else { return false };
        plugins.iter().any(|plugin| plugin["type"] == conflict.plugin && keys.iter().any(|key| !plugin[key].is_null()))
    })
}

impl ChainConflict {
    fn concerns(&self, plugin: &Value) -> bool {
        let has_setting = match self.is_in {
            Condition::Key(keys) => keys.iter().any(|key| !field(plugin, key).is_null()),
            Condition::Ports => gets_ports(plugin) || !field(field(plugin, "runtimeConfig"), "portMappings").is_null(),
            Condition::Isolation => !matches!(field(plugin, "ingressPolicy").as_str(), None | Some("" | "open")),
        };
        has_setting && field(plugin, "type") == self.plugin
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_plugin_with_a_futile_setting_conflicts() {
        for (plugin, warns, is_refused) in [
            (json!({"type": "portmap", "capabilities": {"portMappings": true}}), true, false),
            (json!({"Type": "portmap", "Capabilities": {"portMappings": true}}), true, false),
            (json!({"type": "portmap"}), false, false),
            (json!({"type": "pontoon", "capabilities": {"portMappings": true}}), false, false),
            (json!({"type": "firewall", "ingressPolicy": "same-bridge"}), true, false),
            (json!({"type": "firewall", "ingressPolicy": "open"}), false, false),
            (json!({"type": "tuning", "mtu": 1300}), true, true),
            (json!({"type": "tuning", "MTU": 1300}), true, false),
        ] {
            let plugins = [plugin];
            assert_eq!(
                [!conflicts(&plugins).is_empty(), refusal(&plugins).is_some()],
                [warns, is_refused],
                "{plugins:?}"
            );
        }
    }
}

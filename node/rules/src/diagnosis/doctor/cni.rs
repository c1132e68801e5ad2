//! Checks of the CNI files that name the plugin.

use pontoon_model::state::State;
use pontoon_proto::ShellCommand;

use super::{Check, Finding};

/// Observations of a CNI file that names the plugin.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CniSurvey {
    /// Path of the file.
    pub path: String,
    /// Name of Pontoon's network.
    pub network: String,
    /// True with the capability `portMappings`.
    pub gets_ports: bool,
    /// True if a usual folder has the plugin.
    pub has_link: bool,
}

/// Checks whether containers can start with a CNI file. `state` is `None` outside a cluster.
#[doc(hidden)]
pub fn cni(CniSurvey { path, network, gets_ports, has_link }: &CniSurvey, state: Option<&State>) -> Finding {
    // An engine can have a folder of its own, so the missing link is no certain failure.
    if !has_link {
        let evidence = format!("{path} names the plugin pontoon, but no usual folder of CNI has the plugin");
        let cure = "mkdir -p /opt/cni/bin && ln -s $(command -v pontoon) /opt/cni/bin/";
        return Finding::warning(Check::Driver, evidence, cure);
    }
    if state.is_some_and(|state| state.network_named(network).is_none()) {
        let create = ShellCommand::new("pontoon network create").arg(network);
        let evidence = format!("{path} names the network {network:?}, which the cluster lacks");
        return Finding::failure(Check::Driver, evidence, format!("correct the file, or run {create}"));
    }
    if !gets_ports {
        let evidence =
            format!("{path} lacks the capability portMappings, so an engine drops the ports of its containers");
        return Finding::warning(
            Check::Driver,
            evidence,
            r#"add "capabilities": {"portMappings": true} to the plugin"#,
        );
    }
    Finding::ok(Check::Driver, format!("{path} gives CNI the network {network}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::small_state;

    #[test]
    fn each_gap_in_the_set_up_of_cni_has_its_cure() {
        let state = small_state();
        let network = state.networks.values().next().unwrap().name.clone();
        let whole = CniSurvey { path: "a.conf".to_owned(), network, gets_ports: true, has_link: true };
        let cure = |survey| cni(&survey, Some(&state)).cure;

        assert!(cure(CniSurvey { has_link: false, ..whole.clone() }).contains("ln -s"));
        assert!(cure(CniSurvey { network: "b".to_owned(), ..whole.clone() }).ends_with("network create b"));
        assert!(cure(CniSurvey { gets_ports: false, ..whole.clone() }).contains("portMappings"));
        assert_eq!(cure(whole), "");
    }
}

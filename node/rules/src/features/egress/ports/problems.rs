//! Problems of a host's egress filter.

use pontoon_model::policy::PolicyMode;
use pontoon_proto::ShellCommand;

use super::{Bindings, PortPlan, Restricted};
use crate::cluster::notice::Notice;
use crate::containers::seen::Observation;
use crate::dataplane::gateway::DOCKER_GATEWAY;
use crate::dataplane::outer::name_beside;
use crate::features::egress::learned::{Learned, MAX_ADDRESSES};

/// An interface with a default route that leads out of its sandbox.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WayOut {
    /// Name of the interface.
    pub ifname: String,
    /// The host's bridge with the other end.
    pub bridge: Option<String>,
}

impl Restricted {
    fn name(&self) -> &str {
        self.endpoints.first().map_or("", |endpoint| &endpoint.name)
    }

    fn bypass(&self, way: &str, cure: &str) -> Notice {
        Notice::new(format!("container {} bypasses its egress rules through {way}", self.name()), cure)
    }

    /// Returns a problem for each network of Docker that gives the container another way out.
    #[doc(hidden)]
    pub fn network_notices(&self, Observation { seen, kinds, .. }: &Observation) -> Vec<Notice> {
        let listed = seen.containers.iter().filter(|listed| !listed.idle && self.docker_id() == Some(&listed.id));
        let attachments = listed.flat_map(|listed| &listed.attachments);
        let networks = attachments.filter_map(|on| seen.networks.iter().find(|network| network.id == on.network));

        // The networks of Swarm share the gateway port.
        let leads_out = |id: &String| kinds.get(id).is_none_or(|kind| !kind.internal && !kind.of_swarm);
        let open = networks.filter(|own| !own.ours && own.name != DOCKER_GATEWAY && leads_out(&own.id));

        open.map(|network| {
            let disconnect = ShellCommand::new("docker network disconnect").arg(&network.name).arg(self.name());
            let cure = format!("give that network the driver pontoon, or run {disconnect}");
            self.bypass(&format!("network {}", network.name), &cure)
        })
        .collect()
    }

    /// Returns a problem for each way out that is neither on a Pontoon network, nor on a filtered bridge.
    #[doc(hidden)]
    pub fn interface_notices(&self, ways: &[WayOut], gateway: &str) -> Vec<Notice> {
        let is_filtered = |bridge: &str| bridge == gateway || (bridge == DOCKER_GATEWAY && self.is_of_docker());
        let is_own =
            |ifname: &String| self.endpoints.iter().flat_map(|own| &own.placement).any(|at| at.ifname == *ifname);
        let others = ways.iter().filter(|way| !is_own(&way.ifname) && !way.bridge.as_deref().is_some_and(is_filtered));

        let problem = |WayOut { ifname, bridge }: &WayOut| {
            let network = bridge.as_ref().map_or("another network".to_owned(), |name| format!("the network of {name}"));
            self.bypass(&format!("{ifname:?}, on {network}"), "disconnect the container from that network")
        };
        others.map(problem).collect()
    }

    /// Returns a problem for each rule with a name that has led the container only to closed addresses.
    #[doc(hidden)]
    pub fn idle_notices(&self, learned: &Learned) -> Vec<Notice> {
        learned.idle_notices(self.name())
    }

    /// Returns the problem of a container that has received too many addresses.
    #[doc(hidden)]
    pub fn overflow_notice(&self) -> Notice {
        Notice::new(
            format!(
                "container {} has received more than {MAX_ADDRESSES} addresses for allowed names, and older ones \
                 are closed until its next query",
                self.name()
            ),
            "allow a prefix or internet in place of the names",
        )
    }
}

impl Bindings {
    /// Returns the problem of a started container whose port is closed.
    #[doc(hidden)]
    pub fn unbound_notice(&self, key: &str, container: &Restricted, plan: &PortPlan) -> Option<Notice> {
        let lacks_binding = |name: &String| plan.closed.contains(name) && !plan.bound.contains_key(&name_beside(name));
        let is_closed = self.docker.get(key)?.ports.keys().any(lacks_binding);

        (is_closed && container.mode == PolicyMode::Enforce && container.sandbox().is_some()).then(|| {
            Notice::new(
                format!(
                    "container {} has no way out, because Docker has not told its address on {DOCKER_GATEWAY}",
                    container.name()
                ),
                format!("run {}", ShellCommand::new("docker restart").arg(container.name())),
            )
        })
    }
}

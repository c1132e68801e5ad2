//! Stopped containers whose network was removed.

use pontoon_proto::ShellCommand;

use super::{ConflictKind, EngineStep, EngineView, Planning};
use crate::containers::seen::{SeenAttachment, SeenContainer, SeenNetwork};

impl EngineView<'_> {
    /// Plans reconnections for stopped containers whose network is gone. `docker network rm` removes a network that
    /// only stopped containers use. The daemon creates the network again under another id, but the containers refer to
    /// the old id and cannot start. If the old network belonged to the cluster, the containers are reconnected.
    /// Otherwise the plan reports a problem.
    pub(super) fn plan_cut_off(&self, plan: &mut Planning) {
        for container in self.seen.containers.iter().filter(|container| container.stopped) {
            for attachment in &container.attachments {
                if let Some(net) = self.recreated_network(attachment) {
                    self.plan_reconnect(plan, container, attachment, net);
                }
            }
        }
    }

    /// Returns whether the engine no longer has the network with the id in an attachment.
    pub(super) fn lacks_network(&self, attachment: &SeenAttachment) -> bool {
        self.seen.networks.iter().all(|net| net.id != attachment.network)
    }

    /// Returns the cluster's network that has the name of the missing network.
    fn recreated_network(&self, attachment: &SeenAttachment) -> Option<&SeenNetwork> {
        if !self.lacks_network(attachment) {
            return None;
        }

        let named =
            self.copies.iter().filter(|(id, _)| self.state.networks.get(id).is_some_and(|net| !net.provisional));
        named.map(|(_, copy)| *copy).find(|copy| copy.name == attachment.name)
    }

    fn plan_reconnect(
        &self,
        plan: &mut Planning,
        container: &SeenContainer,
        attachment: &SeenAttachment,
        net: &SeenNetwork,
    ) {
        if self.seen.past.contains(&attachment.network) {
            plan.steps.push(EngineStep::Reconnect {
                name: net.name.clone(),
                container_id: container.id.clone(),
                container: container.name.clone(),
            });
            return;
        }

        let disconnect = ShellCommand::new("docker network disconnect --force").arg(&net.name).arg(&container.name);
        let connect = ShellCommand::new("docker network connect").arg(&net.name).arg(&container.name);
        let evidence = format!(
            "container {} cannot start: its network {} was removed, and a network of the cluster now has the same name",
            container.name, net.name
        );
        let cure = format!(
            "connect the container to the new network ({disconnect}; {connect}, with its --ip and --alias), or remove \
             the container"
        );
        plan.conflicts.push(ConflictKind::CutOff.with(evidence, cure));
    }
}

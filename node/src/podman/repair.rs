//! Gives a running container its lost network back. Podman's API cannot reload a network, so the daemon repeats the
//! start with the addresses that podman still shows.

use pontoon_rules::containers::engine_ports::EnginePorts;
use pontoon_rules::containers::runtime::ContainerRecord;
use pontoon_rules::containers::table::ContainerNames;
use pontoon_rules::engine::podman::containers::PodmanInspection;
use pontoon_store::model::container::Health;
use pontoon_store::model::object::Placement;
use pontoon_store::model::owner::Runtime;
use pontoon_store::model::rejection::Reason;
use tracing::info;

use super::{REPAIR, client};
use crate::daemon::Daemon;
use crate::error::DaemonError;
use crate::kernel;
use crate::member::Member;
use crate::revive::is_displaced;
use crate::runtime::{self, NewContainer};

/// Puts an inspected container on a network again. The new row gets an inspection, which notices a stop in between.
pub(super) async fn reconnect(
    daemon: &Daemon,
    member: &Member,
    id: &str,
    found: &PodmanInspection,
    network: &str,
) -> Result<(), DaemonError> {
    let container = &found.container;
    let Some(interface) = container.interface(network) else { return Ok(()) };
    if is_displaced(member, id) {
        return Err(DaemonError::new(Reason::AddressTaken, "another host has taken its place", "see pontoon status"));
    }

    let network = runtime::usable_network(daemon, member, network).await?;
    let image = client::image_labels(&container.image).await?;
    let mut record = found.record(&ContainerRecord::default(), image.as_ref());
    let mut name = container.name.clone();
    if let Some(pod) = container.held_pod() {
        let pod = client::pod(pod).await?.ok_or_else(|| client::failed("the pod is gone"))?;
        record.add_labels(pod.labels);
        name = pod.name;
    }

    // A pass removes the interface of the lost row. Podman does not show its name, but counts upwards.
    member.reconciler.pass_now().await?;
    let sandbox = kernel::sandbox(container.netns())?;
    let taken = kernel::interfaces_in(&sandbox)?;
    let ifname = (0..=taken.len()).map(|number| format!("eth{number}")).find(|name| !taken.contains(name));

    let new = NewContainer {
        runtime: Runtime::Podman,
        names: ContainerNames { id: id.to_owned(), name: name.clone(), aliases: interface.aliases.clone() },
        placement: Placement { sandbox, ifname: ifname.expect("there are more candidates than interfaces") },
        addresses: [&interface.ipv4, &interface.ipv6].into_iter().filter_map(|text| text.parse().ok()).collect(),
        mac: interface.mac_address.parse().ok(),
        ports: EnginePorts::requested(&container.forwarded())?,
        record,
        health: Some(Health::Starting),
    };
    runtime::start(daemon, member, &network, new).await?;

    info!(name, network = network.name, "connected a running container that had lost its network");
    member.count_repair(REPAIR, format!("container {name} got its network {} back", network.name));
    Ok(())
}

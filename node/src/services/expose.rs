//! Puts this host on a network, and takes it off.

use pontoon_rules::desired::KernelNames;
use pontoon_rules::object::Scope;
use pontoon_rules::refusals::check_port;
use pontoon_rules::scope::Mark;
use pontoon_rules::services::check_routes;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::command::Command;
use pontoon_store::model::host_link::{ExposeHost, Exposure, HostLink};
use pontoon_store::model::id::NetworkId;
use pontoon_store::model::object::{Endpoint, Network};

use crate::error::{DaemonError, ErrorKind};
use crate::member::{Member, attach};

fn own_link(member: &Member, network: NetworkId) -> Option<(HostLink, Endpoint)> {
    let state = member.store().state();
    let link = state.host_links.get(&(network, member.node()))?;
    Some((link.clone(), state.endpoints.get(&link.endpoint)?.clone()))
}

/// Sets the exposure of this host, and returns when the kernel has the change. Restores the former exposure if the
/// kernel refuses a new one.
pub(crate) async fn set(
    member: &Member,
    names: &KernelNames,
    network: &Network,
    exposure: Option<Exposure>,
    origin: Option<&Origin>,
) -> Result<(), DaemonError> {
    let _linking = member.own.services.linking.lock().await;
    end_unused_link(member, network.id).await?;
    let (old, exposes) = (own_link(member, network.id), exposure.is_some());
    if old.is_none() && exposes {
        member.reconciler.begin_pass_over(vec![Mark::Host]).await?.report().await?;
        check_routes(network, &member.reconciler.status().borrow().facts)?;
        check_port(&member.view(), network.id, member.node())?;
    }
    let write = async |exposure| {
        let (node, ifname) = (member.node(), names.host_link(network.vni));
        member.propose(Command::ExposeHost(ExposeHost { network: network.id, node, ifname, exposure }), origin).await?;
        end_unused_link(member, network.id).await
    };
    write(exposure).await?;
    let made = carry_out(member, network).await;
    if made.is_err() && exposes {
        write(old.and_then(|(link, _)| link.exposure)).await?;
    }
    made
}

async fn carry_out(member: &Member, network: &Network) -> Result<(), DaemonError> {
    let Some((_, endpoint)) = own_link(member, network.id) else { return Ok(()) };
    let report = member.reconciler.pass_for([endpoint.id]).await?;
    let rules = report.failures.iter().find(|failure| failure.scope == Scope::Services).map(ToString::to_string);
    let problem = rules.or_else(|| report.problem_of(endpoint.id, network.vni, false));
    let Some(problem) = problem.or_else(|| report.tunnel_problem(&member.store().state(), &endpoint)) else {
        return Ok(());
    };
    let message = format!("cannot set up this host on network {}: {problem}", network.name);
    Err(DaemonError::new(ErrorKind::Kernel, message, "run pontoon doctor"))
}

/// Ends the link of this host if the link has neither ports nor an exposure. The caller holds the lock `linking`.
pub(super) async fn end_unused_link(member: &Member, network: NetworkId) -> Result<(), DaemonError> {
    let is_unused = |link: &HostLink| link.exposure.is_none() && link.open.is_empty() && link.taken.is_empty();
    match own_link(member, network) {
        Some((link, endpoint)) if is_unused(&link) => attach::end(member, &[(endpoint.id, endpoint.epoch)], None).await,
        _ => Ok(()),
    }
}

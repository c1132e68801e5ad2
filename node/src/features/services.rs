//! Services, published ports, and hosts on networks (docs/decisions/services.md).
//! [`pontoon_rules::features::services`] decides. On a node without services and labels, only `facts` wakes.
//!
//! A service is a reserved address and a selector. Each node finds the ready backends itself, from the state and from
//! facts that need no majority: the dead hosts and the broken paths. Each container has tables that translate the
//! address. A change of backends edits only that service's elements.
//!
//! A *host link* is an endpoint whose sandbox is the host. Published ports and `pontoon expose` share the link. A
//! backend marks each connection with the link that has delivered it, and a *return path* routes the replies there.
//! Only an exposed host has the link's subnet in its main table. Published connections take a *link route*, which a
//! mark selects. Forwarded packets pass the administrator's filters before any accept of ours.
//!
//! Nodes report the labels of their containers as *workloads*. The leader compares the workloads with the services, and
//! proposes ordinary commands. So the meaning of a label can grow without a change of `apply`. While the log takes no
//! report, a node makes drafts of the services of its own containers, and of its host links.
//!
//! - `api`, `exposure`: `pontoon service`, `publish` and `expose`; `repeat` has their option `--if-missing`
//! - `firewall`: finds the filters of the host that close its ports
//! - `facts`: gathers what this node knows ahead of the cluster, and holds the published ports; never waits for a
//!   majority
//! - `backends`: reads what the rules in a backend need from the kernel
//! - `overflows`: warns of full tables
//! - `listeners`: warns of published ports that lead to no program
//! - `holders`: refuses a start on a taken port
//! - `report`: writes the ports of this node
//! - `declare`: on the leader, creates and removes what labels declare
//! - `expose`: puts this host on a network

pub(crate) mod api;
mod backends;
mod declare;
pub(crate) mod expose;
pub(crate) mod exposure;
mod facts;
pub(crate) mod firewall;
pub(crate) mod holders;
mod listeners;
mod overflows;
mod ports;
mod repeat;
mod report;

use std::sync::Arc;

use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::diagnosis::verdict::Reach;
use pontoon_rules::diagnosis::warnings::{Code, Warning};
use pontoon_rules::features::services;
use pontoon_store::rt::watch;
use pontoon_store::tasks::Task;
use tokio::sync::Mutex;

use crate::error::DaemonError;
use crate::features::dns;
use crate::member::Member;
use crate::member::feature::{Concern, Feature, Start};
use crate::member::tasks::Tasks;
use crate::periodic::repeat;

/// Kinds of warnings that `pontoon service ls` shows too.
const ABOUT_SERVICES: [Code; 10] = [
    Code::NoTable,
    Code::DuplicateAddress,
    Code::KernelLacksRules,
    Code::ContainerLabel,
    Code::DeclarationRefused,
    Code::PortUnpublished,
    Code::ServiceTableFull,
    Code::HostNames,
    Code::SettingIgnored,
    Code::PodmanLabel,
];

/// The feature.
#[derive(Default)]
pub(crate) struct Services {
    /// Locked during a change of a host link, so that an unused link does not end together with a new exposure.
    linking: Mutex<()>,
    /// Each round of `facts` wakes the other loops, and the starts that wait for their tables.
    rounds: watch::Sender<facts::Round>,
}

#[tonic::async_trait]
impl Feature for Services {
    fn start(self: Arc<Self>, member: &Arc<Member>, tasks: &mut Tasks) {
        self.rounds.send_replace(None);
        if cfg!(feature = "sim") {
            return tasks.run_reporting("services", |task| run_simulated(self, member.clone(), task));
        }
        tasks.run_reporting("services", |task| run(self, member.clone(), member.config.names(), task));

        let member = member.clone();
        tasks.before_first_pass(async move { backends::prepare(&member).await });
    }

    async fn admit(self: Arc<Self>, member: &Member, start: &Start<'_>) -> Result<(), DaemonError> {
        // During Docker's `Join`, the container lacks its interface. Docker asks once more.
        if start.joining.is_none() {
            facts::wait_for_tables(member, self.rounds.subscribe(), start.endpoint.id).await;
        }
        Ok(())
    }

    fn warnings(&self, member: &Member, reach: &Reach<'_>, concern: Concern) -> Vec<Warning> {
        if concern == Concern::Host {
            return Vec::new();
        }

        let mut warnings = Vec::new();
        for (service, notice) in
            services::notices(reach.place.state, &member.container_facts(), member.store().observes())
        {
            // Without a service, the fault is in the label that should have declared one.
            let code = if service.is_some() { Code::Service } else { Code::ContainerLabel };
            warnings.push(code.of_notice(notice));
        }

        // The limit of the status counts the neighbours with one code.
        warnings.sort_by_key(|warning| warning.code);
        warnings
    }
}

/// Runs until the member stops.
async fn run(services: Arc<Services>, member: Arc<Member>, names: KernelNames, task: Task) {
    let rounds = services.rounds.subscribe();
    let writer = report::ServiceWriter::new(member.clone(), names.clone(), rounds.clone());
    let backends = backends::run(&member, rounds.clone());
    let overflows = overflows::run(&member, &names, rounds.clone());
    let refusals = listeners::run(&member, rounds.clone());
    let listeners = dns::host::run(&member, &names, rounds);

    let mut ports = ports::Ports::default();
    let facts = facts::run(&member, &services.rounds, |wanted| ports.hold(wanted));

    let all = async { tokio::join!(facts, repeat(task, writer), listeners, backends, overflows, refusals) };
    member.unless_stopped(Box::pin(all)).await;
}

/// Runs only the rounds and the writes, until the member stops. On a simulated host, each port is free.
async fn run_simulated(services: Arc<Services>, member: Arc<Member>, task: Task) {
    let rounds = services.rounds.subscribe();
    let writer = report::ServiceWriter::new(member.clone(), member.config.names(), rounds);
    let facts = facts::run(&member, &services.rounds, |wanted| wanted.into_keys().map(|port| (port, true)).collect());

    member.unless_stopped(async { tokio::join!(facts, repeat(task, writer)) }).await;
}

/// Returns the warnings of this node's tasks that concern services.
pub(crate) fn about_services(member: &Member) -> impl Iterator<Item = String> {
    // No warning about a service has a cause to judge.
    let all = member.warnings.all(|_| true).into_iter();
    all.filter(|warning| ABOUT_SERVICES.contains(&warning.code)).map(|warning| warning.text())
}

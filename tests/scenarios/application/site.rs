//! The hosts of a layout, and the commands with which their administrator carries out a step.

use std::collections::BTreeSet;
use std::{fmt, fs};

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Project};

use super::files::{ComposeFile, PEER, WEB_PORT, admit_by_name};
use super::plan::{MOST_WORKERS, Part, Plan, Service, Step, Variant, job_name};
use super::podman::{self, has_podman};
use super::side_by_side;

/// A way to run the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// One host with its engine alone.
    Bridge,
    OneHost,
    TwoHosts,
}

impl Layout {
    pub(super) fn hosts(self) -> usize {
        if self == Self::TwoHosts { 2 } else { 1 }
    }

    pub(super) fn is_podman_bridge(self, cluster: &Cluster) -> bool {
        self == Self::Bridge && has_podman(cluster)
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bridge => "bridge",
            Self::OneHost => "one host",
            Self::TwoHosts => "two hosts",
        })
    }
}

type HostAction<'a> = fn(&mut Site<'a>, usize) -> Result<()>;

/// The application of one plan in one layout.
pub(super) struct Site<'a> {
    pub(super) layout: Layout,
    pub(super) cluster: &'a mut Cluster,
    /// The application, and later the second project.
    pub(super) files: Vec<ComposeFile>,
    variant: Variant,
    /// Services that run on the other host than their part.
    moved: BTreeSet<Service>,
}

impl<'a> Site<'a> {
    pub(super) fn new(layout: Layout, cluster: &'a mut Cluster, plan: &Plan) -> Result<Self> {
        let file = ComposeFile::new(format!("shop{}", plan.seed), plan.variant, &Service::ALL);
        let site = Self { layout, cluster, files: vec![file], variant: plan.variant, moved: BTreeSet::new() };

        admit_by_name(site.cluster, &site.admitted_names(plan))?;
        Ok(site)
    }

    /// Returns the reverse name of a project's container. Podman's bridge omits the network.
    pub(super) fn reverse_name(&self, container: &str, project: &str) -> String {
        if self.layout.is_podman_bridge(self.cluster) {
            container.to_owned()
        } else {
            format!("{container}.{project}_default")
        }
    }

    /// Returns the common suffix of the reverse names of PostgreSQL's clients, or else each name.
    fn admitted_names(&self, plan: &Plan) -> Vec<String> {
        let project = &self.files[0].project;
        if !self.layout.is_podman_bridge(self.cluster) {
            return vec![format!(".{project}_default")];
        }

        let workers = (1..=MOST_WORKERS).map(|replica| format!("{project}-worker-{replica}"));
        workers.chain([format!("{project}-app-1")]).chain((0..plan.steps.len()).map(job_name)).collect()
    }

    /// Returns the host of a service. Only the first project moves its services.
    pub(super) fn host_in(&self, project: &str, service: Service) -> usize {
        let votes = (self.variant.part_of(service) == Part::Back) == self.variant.back_votes;
        let has_moved = project == self.files[0].project && self.moved.contains(&service);
        usize::from(self.layout == Layout::TwoHosts && votes == has_moved)
    }

    fn host_of(&self, service: Service) -> usize {
        self.host_in(&self.files[0].project, service)
    }

    /// Carries out a step. [`Site::run_job`] has the command of [`Step::Run`].
    pub(super) fn apply(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Up => self.first_up(&Service::ALL),
            Step::Deploy(services) => {
                for service in services {
                    *self.files[0].revisions.entry(*service).or_default() += 1;
                }
                self.compose(0, "up -d", &self.beside(services))
            }
            Step::Restart(services) => self.compose(0, "restart", services),
            Step::Recreate(services) => self.compose(0, "up -d --force-recreate", services),
            Step::Scale(workers) => {
                self.compose(0, &format!("up -d --scale worker={workers}"), &self.beside(&[Service::Worker]))?;
                self.files[0].workers = *workers;
                Ok(())
            }
            Step::Run => Ok(()),
            Step::DownAndUp(part) => {
                let services = self.variant.services_of(*part);
                self.compose(0, "down", &services)?;
                self.first_up(&services)
            }
            Step::JobAfterDown(part) => self.job_after(*part, |site, services| site.compose(0, "down", services)),
            Step::JobAfterPrune(part) => self.job_after(*part, |site, services| {
                site.compose(0, "stop", services)?;
                site.cluster.client(site.host_of(services[0])).docker("system prune --force").map(drop)
            }),
            Step::Move(service) => {
                self.compose(0, "rm --stop --force", &[*service])?;
                self.moved = &self.moved ^ &BTreeSet::from([*service]);
                self.compose(0, "up -d --no-deps", &[*service])
            }
            Step::SecondProject(service) => self.add_second_project(*service),
            Step::RestartDocker(part) if has_podman(self.cluster) => self.restart_hosts(
                *part,
                |site, host| podman::stop(site.cluster, host),
                |site, host| podman::start(site.cluster, host),
            ),
            Step::RestartDocker(part) => self.restart_hosts(*part, Self::stop_docker, |_, _| Ok(())),
            Step::Reboot(part) => self.restart_hosts(*part, Self::shut_down, Self::boot),
            Step::PowerCut(part) => self.restart_hosts(*part, |site, host| site.cluster.cut_power(host), Self::boot),
        }
    }

    /// Returns true if a step must start the existing containers of a project's service again.
    pub(super) fn restarts(&self, step: &Step, project: &str, service: Service) -> bool {
        let is_application = project == self.files[0].project;
        match step {
            Step::Up | Step::Scale(_) | Step::Run => false,
            Step::Deploy(services) | Step::Restart(services) | Step::Recreate(services) => {
                is_application && services.contains(&service)
            }
            Step::SecondProject(restarted) => service == *restarted,
            Step::Move(moved) => is_application && service == *moved,
            Step::DownAndUp(part) | Step::JobAfterDown(part) | Step::JobAfterPrune(part) => {
                is_application && self.variant.services_of(*part).contains(&service)
            }
            Step::RestartDocker(part) | Step::Reboot(part) | Step::PowerCut(part) => {
                self.variant.services_of(*part).contains(&service)
            }
        }
    }

    /// Removes the containers of a part, and runs a job that finds the other part on the network. The part then returns.
    fn job_after(&self, part: Part, remove: fn(&Self, &[Service]) -> Result<()>) -> Result<()> {
        let services = self.variant.services_of(part);
        remove(self, &services)?;

        // Only Compose creates its network in these engines (docs/docker.md#compose-before-231).
        if has_podman(self.cluster) || crate::docker::major_version(self.cluster, self.host_of(services[0]))? < 28 {
            self.compose(0, "up --no-start", &services)?;
        }

        let other = if part == Part::Front { Service::App } else { Service::Web };
        let port = if part == Part::Front { 9000 } else { WEB_PORT };
        let job =
            format!("run --rm --net {}_default {IMAGE} nc {} {port} -e true", self.files[0].project, other.name());
        self.cluster.client(self.host_of(services[0])).docker(&job)?;

        self.first_up(&services)
    }

    /// Runs a job of `worker` that calls `app` and `db`. Returns the job's output.
    pub(super) fn run_job(&self, name: &str) -> Result<String> {
        let project = self.project(0, self.host_of(Service::Worker))?;
        project.output(&format!("run --rm -T --name {name} worker {PEER} job app db"))
    }

    /// Removes all projects with their volumes.
    pub(super) fn clear(&self) -> Result<()> {
        (0..self.files.len()).try_for_each(|file| self.compose(file, "down --volumes", &Service::ALL))?;

        // `down` keeps the volume of a service that has left the host. The next trial would use its stored addresses.
        for host in 0..self.layout.hosts() {
            let volumes = Service::PEERS.map(|peer| format!("{}_{}", self.files[0].project, peer.name()));
            self.cluster.client(host).docker(&format!("volume rm --force {}", volumes.join(" ")))?;
        }

        if has_podman(self.cluster) && self.layout != Layout::Bridge {
            self.files.iter().try_for_each(|file| podman::remove_network(self.cluster, &file.project))?;
        }
        Ok(())
    }

    /// Returns all services on the hosts of these services.
    fn beside(&self, services: &[Service]) -> Vec<Service> {
        let shares_host =
            |other: &Service| services.iter().any(|service| self.host_of(*service) == self.host_of(*other));
        Service::ALL.into_iter().filter(shares_host).collect()
    }

    fn services_on(&self, file: usize, host: usize) -> Vec<Service> {
        let file = &self.files[file];
        file.services().filter(|service| self.host_in(&file.project, *service) == host).collect()
    }

    /// Writes a project's present file on a host.
    fn project(&self, file: usize, host: usize) -> Result<Project> {
        let text = self.files[file].text(self.cluster, &self.services_on(file, host), self.layout == Layout::Bridge);
        Project::with_file(ComposeVersion::Newest, self.cluster.client(host), &self.files[file].project, &text)
    }

    /// Runs a command of Compose for some services, on all their hosts at once. A command for all services of a host
    /// names no service.
    fn compose(&self, file: usize, command: &str, services: &[Service]) -> Result<()> {
        let on_host = |host| {
            let present = self.services_on(file, host);
            let chosen = present.iter().filter(|service| services.contains(service));
            let names: Vec<&str> = chosen.map(|service| service.name()).collect();
            match names.len() {
                0 => Ok(()),
                count if count == present.len() => self.project(file, host)?.run(command),
                _ => self.project(file, host)?.run(&format!("{command} {}", names.join(" "))),
            }
        };
        side_by_side(0..self.layout.hosts(), on_host).into_iter().collect()
    }

    /// Runs an `up` that may create the network. Without a given subnet, one host starts first, as docs/what-works.md
    /// advises: otherwise the faster host would choose the subnet.
    fn first_up(&self, services: &[Service]) -> Result<()> {
        if self.variant.subnet {
            return self.compose(0, "up -d", services);
        }

        (0..self.layout.hosts()).try_for_each(|host| {
            let mut on_host = services.to_vec();
            on_host.retain(|service| self.host_of(*service) == host);
            self.compose(0, "up -d", &on_host)
        })
    }

    fn add_second_project(&mut self, restarted: Service) -> Result<()> {
        let name = self.files[0].project.replace("shop", "blog");
        self.files.push(ComposeFile::new(name, Variant { subnet: false, ..self.variant }, &Service::PEERS));

        // The restart meets containers that exist, and have not started yet or are starting.
        self.compose(1, "create", &Service::PEERS)?;
        let commands = [(0, "restart", vec![restarted]), (1, "up -d", Service::PEERS.into())];
        side_by_side(commands, |(file, command, services)| self.compose(file, command, &services)).into_iter().collect()
    }

    /// Stops the hosts of a part, prepares each for the start of Docker, and starts Docker on all at once. With podman,
    /// `prepare` also starts the containers.
    fn restart_hosts(&mut self, part: Part, stop: HostAction<'a>, prepare: HostAction<'a>) -> Result<()> {
        let services = self.variant.services_of(part);
        if self.beside(&services) != services {
            return (0..self.files.len()).try_for_each(|file| self.compose(file, "restart", &services));
        }

        let is_affected = |host: &usize| services.iter().any(|service| self.host_of(*service) == *host);
        let hosts: Vec<usize> = (0..self.layout.hosts()).filter(is_affected).collect();
        hosts.iter().try_for_each(|host| stop(self, *host))?;
        hosts.iter().try_for_each(|host| prepare(self, *host))?;
        if has_podman(self.cluster) {
            return Ok(());
        }

        hosts.iter().try_for_each(|host| self.cluster.engine_mut(*host).spawn())?;
        hosts.iter().try_for_each(|host| self.cluster.engine_mut(*host).wait_ready())
    }

    fn stop_docker(&mut self, host: usize) -> Result<()> {
        let status = self.cluster.engine_mut(host).stop()?;
        ensure!(status.success(), "Docker ended with {status}");
        Ok(())
    }

    fn shut_down(&mut self, host: usize) -> Result<()> {
        if self.layout != Layout::Bridge || has_podman(self.cluster) {
            return self.cluster.shut_down(host);
        }
        self.stop_docker(host)?;
        self.cluster.cut_power(host)
    }

    fn boot(&mut self, host: usize) -> Result<()> {
        if has_podman(self.cluster) {
            return self.cluster.boot(host);
        }

        self.cluster.boot_without_engine(host)?;
        if self.layout == Layout::Bridge {
            remove_pontoon(self.cluster)?;
        }
        Ok(())
    }
}

/// Leaves the only host of a lab to Docker.
pub(super) fn remove_pontoon(cluster: &mut Cluster) -> Result<()> {
    cluster.daemon(0).term()?;

    // Docker asks each plugin about volumes, and waits 15 s at a socket without a listener.
    Ok(fs::remove_file(cluster.engine(0).namespaces().path("/run/docker/plugins/pontoon.sock"))?)
}

//! A Compose project with a service, a published port, a rule and discovery.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use pontoon_tests::lab::dns::DnsClient;
use pontoon_tests::lab::{Cluster, ComposeVersion, IMAGE, Project};
use pontoon_tests::wait_for;

use crate::discovery::caller::Caller;
use crate::services::engines::{resolves, serve_on};
use crate::services::traffic::{PORT, Protocol, Target};
use crate::services::{Member, PUBLISHED, SOON, addresses, from_outside};

/// Setting of a network with an enforced policy.
pub(super) const ENFORCE: &str = "labels: {pontoon.policy: enforce}";

/// The project on one host. `web` is the backend of the service `site`, and allows only `app`. The name of a container
/// ends with the number of its host, as in `web2`.
pub(super) struct Shop {
    pub(super) project: Project,
    pub(super) network: String,
    host: usize,
}

/// The running containers of a [`Shop`], with their present addresses.
pub(super) struct Members {
    pub(super) web: Member,
    pub(super) app: Member,
}

impl Shop {
    /// Runs `compose up`. `settings` are further keys of the network, in YAML.
    pub(super) fn up(cluster: &Cluster, host: usize, name: &str, settings: &str) -> Result<Self> {
        let shop = Self::write(cluster, host, name, settings)?;
        shop.project.run("up -d")?;
        Ok(shop)
    }

    /// Writes the file of [`Self::up`].
    pub(super) fn write(cluster: &Cluster, host: usize, name: &str, settings: &str) -> Result<Self> {
        let number = host + 1;
        let file = format!(
            "services:
  web:
    image: {IMAGE}
    container_name: web{number}
    restart: always
    labels:
      pontoon.service: site
      pontoon.publish: '{PUBLISHED}:{PORT}'
      pontoon.allow: 'name=app:{PORT}/tcp,{PORT}/udp'
      demo.project: {name}
  app:
    image: {IMAGE}
    container_name: app{number}
    restart: always
    networks: {{default: {{aliases: [alias{number}]}}}}
networks:
  default: {{driver: pontoon, ipam: {{driver: pontoon}}, driver_opts: {{discover: demo.}}, {settings}}}
"
        );

        let engine = cluster.engine(host);
        let version = if engine.version()?.starts_with("20.") { ComposeVersion::Two } else { ComposeVersion::Newest };
        let project = Project::with_file(version, engine, name, &file)?;
        Ok(Self { project, network: format!("{name}_default"), host })
    }

    /// Checks that `compose up` fails, because a container has the port.
    pub(super) fn is_refused_for(&self, holder: &str) -> Result<()> {
        let error = format!("{:#}", self.project.run("up -d").err().context("the project has started")?);
        ensure!(
            error.contains(&format!("port {PUBLISHED}/tcp is already allocated")) && error.contains(holder),
            "{error}"
        );
        Ok(())
    }

    fn container(&self, service: &str) -> String {
        format!("{service}{}", self.host + 1)
    }

    /// Starts a server in each container.
    pub(super) fn serve(&self, cluster: &Cluster) -> Result<Members> {
        let serve = |service| serve_on(cluster, self.host, &self.network, &self.container(service));
        Ok(Members { web: serve("web")?, app: serve("app")? })
    }

    /// Waits until the host has the service, and returns the addresses.
    pub(super) fn service(&self, cluster: &Cluster) -> Result<Vec<IpAddr>> {
        let line = format!("service inspect site.{} --stale", self.network);
        wait_for("the service", SOON, || addresses(&cluster.cli(self.host).run(&line)?["service"]["service"]))
    }

    /// Checks that the service and the host's port lead to these backends, and that discovery shows their labels.
    pub(super) fn leads_to(&self, cluster: &Cluster, members: &Members, backends: &[&str]) -> Result<()> {
        let service = self.service(cluster)?;
        resolves(&members.app, "site", &service[..1])?;
        members.app.to(&service).seen_as(&members.app.addresses).leads_to(backends)?;
        entry(cluster, self.host).leads_to(backends)?;

        let caller = Caller::container(cluster, self.host, &self.container("app"))?;
        let project = self.network.trim_end_matches("_default");
        backends.iter().try_for_each(|backend| caller.shows(backend, "/Config/Labels/demo.project", project))
    }

    /// Checks the service, the port, discovery and the policy without another host.
    pub(super) fn works_alone(&self, cluster: &Cluster, members: &Members) -> Result<()> {
        self.leads_to(cluster, members, &[&self.container("web")])?;
        members.obey_the_rule_towards(members)
    }
}

impl Members {
    /// Checks that `app` reaches the `web` of `servers`, and that `web` does not reach their `app`.
    pub(super) fn obey_the_rule_towards(&self, servers: &Self) -> Result<()> {
        let allowed = self.app.to(&servers.web.addresses).seen_as(&self.app.addresses);
        wait_for("the allowed connection", SOON, || allowed.sample())?;

        self.web.to(&servers.app.addresses).is_closed(&servers.app.server).context("the forbidden connection")
    }

    /// Waits until a name leads from `app` to exactly one server.
    pub(super) fn find(&self, name: &str, server: &str) -> Result<()> {
        let dns = DnsClient::in_netns(self.app.netns.clone(), SOON / 10)?;

        wait_for(&format!("{name} to lead to {server}"), SOON, || {
            let found = dns.addresses(name)?;
            ensure!(found.len() == 1, "the name has {found:?}");

            let samples = self.app.to(&found).sample()?;
            ensure!(samples.iter().flatten().all(|answered| answered == server), "answers of {samples:?}");
            Ok(())
        })
    }
}

/// Returns the published port of a host, for an outside client.
pub(super) fn entry(cluster: &Cluster, host: usize) -> Target {
    from_outside(cluster, host, PUBLISHED).only_ipv4().only(Protocol::Tcp)
}

//! Carries out the events of an episode, and checks the recovery afterwards.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use pontoon_tests::lab::{Clock, Cluster, Disk};
use pontoon_tests::{elapse, wait_for};
use serde_json::Value;

use crate::app::{self, DECLARATIONS, NETWORK, SERVICES};
use crate::balancers::Balancer;
use crate::databases::Databases;
use crate::policy::PolicyWatch;
use crate::postgres::Postgres;
use crate::projects::Projects;
use crate::record::{Kind, Record};
use crate::schedule::{Deployment, Event, Fault, Harm, Launch, Pause, Slip, Takeover};
use crate::servers::{self, Hosts};
use crate::status::Writes;
use crate::{folders, podman};

/// Time limit for each part of the recovery after the last fault.
const RECOVERY: Duration = Duration::from_secs(45);

/// Offset of a wrong clock. No certificate lasts that long.
const WRONG_DAYS: i32 = 400;

/// The parts of a host that faults change.
pub(crate) struct Hardware {
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
}

/// The cluster, with its present faults.
pub(crate) struct Stage<'a> {
    cluster: &'a mut Cluster,
    hosts: &'a Hosts,
    writes: &'a [Writes],
    policy: &'a Mutex<PolicyWatch>,
    record: &'a Record,
    balancers: Vec<Balancer>,
    databases: Arc<Databases>,
    postgres: Arc<[Postgres; 2]>,
    projects: Projects,
    faults: Vec<Fault>,
    /// Pause whose host could not deploy. It follows the last fault of its episode.
    postponed: Option<Pause>,
    hardware: &'a [Hardware],
}

impl<'a> Stage<'a> {
    /// Starts the application on one host after the other.
    pub(crate) fn deploy(
        cluster: &'a mut Cluster,
        hosts: &'a Hosts,
        hardware: &'a [Hardware],
        writes: &'a [Writes],
        policy: &'a Mutex<PolicyWatch>,
        record: &'a Record,
    ) -> Result<Self> {
        let databases = Arc::new(Databases::deploy(cluster, RECOVERY)?);
        let postgres = Arc::new(Postgres::deploy_both(cluster, RECOVERY)?);
        let mut stage = Self {
            cluster,
            hosts,
            writes,
            policy,
            record,
            balancers: Vec::new(),
            databases,
            postgres,
            projects: Projects::new(writes.len()),
            faults: Vec::new(),
            postponed: None,
            hardware,
        };
        for host in 0..writes.len() {
            let engine = stage.cluster.client(host);
            let name = if podman::is_on(stage.cluster, host) { "podman" } else { "Docker" };
            record.note(format!("h{} has {name} {}", host + 1, engine.version()?));
            stage.compose(host, "up -d")?;
            stage.carry_out(Event::Launch(host, Launch::New))?;
        }
        wait_for("the application", RECOVERY, || stage.all_run().and_then(|()| servers::all_answer(hosts)))?;
        for declaration in DECLARATIONS {
            stage.balancers.push(wait_for("a service", RECOVERY, || Balancer::find(stage.cluster, declaration))?);
        }
        stage.wait_for_balancers()?;
        stage.wait_for_rules()?;
        stage.wait_for_postgres()?;
        Ok(stage)
    }

    pub(crate) fn balancers(&self) -> &[Balancer] {
        &self.balancers
    }

    pub(crate) fn databases(&self) -> Arc<Databases> {
        self.databases.clone()
    }

    pub(crate) fn postgres(&self) -> Arc<[Postgres; 2]> {
        self.postgres.clone()
    }

    fn wait_for_postgres(&self) -> Result<()> {
        self.postgres.iter().try_for_each(|postgres| {
            let served = postgres.serves(&Vec::from_iter(0..self.writes.len()), RECOVERY, self.record);
            served.inspect_err(|_| postgres.describe(self.cluster, self.record))
        })
    }

    fn wait_for_balancers(&self) -> Result<()> {
        wait_for("the services and their ports", RECOVERY, || {
            self.balancers.iter().try_for_each(|balancer| balancer.answers_everywhere(self.hosts, self.record))
        })
    }

    fn wait_for_rules(&self) -> Result<()> {
        wait_for("the rules", RECOVERY, || self.policy.lock().all_allowed_pass(self.hosts, self.record))
    }

    /// Plays an episode. Fails only if the run cannot continue.
    pub(crate) fn play(&mut self, number: usize, events: &[Event]) -> Result<()> {
        self.record.note(format!("episode {number}"));
        for event in events {
            if let Event::Begin(Fault { harm: Harm::RevertedDisk, host, .. }) = *event {
                folders::take_snapshot(self.cluster, host)?;
            }
        }

        events.iter().try_for_each(|event| self.carry_out(*event))?;
        if let Some(pause) = self.postponed.take() {
            self.carry_out(Event::Pause(pause))?;
        }
        self.recover()
    }

    /// Lets the host with the database fail and return. The next host takes over in between.
    pub(crate) fn take_over(&mut self, takeover: Takeover) -> Result<()> {
        let databases = self.databases();
        let record = self.record;
        let old = databases.current();
        let new = (old + 1) % self.writes.len();
        let fault = Fault { harm: takeover.harm, host: old, peer: new };

        record.note(format!("{takeover:?} by h{}", new + 1));
        if takeover.is_new_copy {
            self.postgres.iter().try_for_each(|postgres| postgres.compose(self.cluster, new, "down"))?;
            databases.compose(self.cluster, new, "rm --stop --force")?;
        }
        self.carry_out(Event::Begin(fault))?;
        record.judge(Kind::NoDatabase, databases.take_over(self.cluster, new, RECOVERY));
        for postgres in self.postgres.iter() {
            record.judge(Kind::NoDatabase, self.take_postgres_over(postgres, takeover, fault));
        }

        if fault.harm == Harm::Isolation {
            databases.close_after_cut(old, record, || self.carry_out(Event::End(fault)))?;
            self.postgres.iter().for_each(|postgres| postgres.end_excuse(record));
        } else {
            databases.close(old)?;
            self.carry_out(Event::End(fault))?;
        }
        self.recover()
    }

    /// Lets the peer of a failed host serve PostgreSQL.
    fn take_postgres_over(&self, postgres: &Postgres, takeover: Takeover, fault: Fault) -> Result<()> {
        let new = fault.peer;
        postgres.decide_for(new, (fault.harm == Harm::Isolation).then_some(fault.host), self.record);

        postgres.take_over(self.cluster, new, takeover.is_new_copy)?;
        postgres.serves(&[new], RECOVERY, self.record)
    }

    /// Pauses a copy of PostgreSQL, as soon as its host can deploy. The user decides against no copy.
    fn pause(&mut self, pause: Pause) {
        let host = (self.databases.current() + usize::from(pause.is_of_waiting_copy)) % self.writes.len();
        if self.faults.iter().any(|fault| fault.stops(host)) {
            self.postponed = Some(pause);
            return self.record.note(format!("  h{} cannot deploy before the end of the faults", host + 1));
        }

        for postgres in self.postgres.iter() {
            self.record.judge(Kind::Refusal, postgres.compose(self.cluster, host, "down"));
        }
        elapse(pause.duration);
        self.record.note(format!("  slip in the pause: {:?}", pause.slip));
        self.slip(pause.slip, Some(host));

        for postgres in self.postgres.iter() {
            if pause.renames {
                postgres.rename(self.cluster, host);
            }
            let start = if pause.is_of_waiting_copy { Postgres::start_other } else { Postgres::compose };
            self.record.judge(Kind::Refusal, start(postgres, self.cluster, host, "up -d"));
        }
    }

    /// Makes a slip on the hosts that can deploy, except for a host whose project is `paused`.
    fn slip(&self, slip: Slip, paused: Option<usize>) {
        let can_deploy = |host: &usize| Some(*host) != paused && !self.faults.iter().any(|fault| fault.stops(*host));
        let living = Vec::from_iter((0..self.writes.len()).filter(can_deploy));

        // A host whose data folder has gone back starts nothing until another host answers.
        let is_excused =
            |error: &anyhow::Error| !self.faults.is_empty() && error.to_string().contains("may lack recent writes");

        for postgres in self.postgres.iter() {
            let slipped = postgres.slip(self.cluster, slip, self.databases.current(), &living);
            if !slipped.as_ref().is_err_and(is_excused) {
                self.record.judge(Kind::Refusal, slipped);
            }
        }
    }

    fn carry_out(&mut self, event: Event) -> Result<()> {
        self.record.note(format!("  {event}"));
        match event {
            Event::Wait(duration) => elapse(duration),
            Event::Pause(pause) => self.pause(pause),
            Event::Slip(slip) => self.slip(slip, None),
            Event::Deploy(host, deployment) => self.redeploy(host, deployment),
            Event::Launch(host, launch) => {
                self.projects.launch(self.cluster, host, launch, !self.faults.is_empty(), self.record);
            }
            Event::Begin(fault) | Event::End(fault) => {
                self.record.changed();
                if matches!(event, Event::Begin(_)) { self.begin(fault) } else { self.end(fault) }
                    .with_context(|| event.to_string())?;
                self.hosts.update(self.cluster);
                self.record.changed();
            }
        }
        Ok(())
    }

    fn begin(&mut self, fault: Fault) -> Result<()> {
        self.faults.push(fault);
        let Fault { harm, host, .. } = fault;
        match harm {
            Harm::PowerCut => self.cluster.cut_power(host),
            Harm::Shutdown => self.cluster.shut_down(host),
            Harm::Isolation | Harm::TwoWayCut | Harm::OneWayCut => self.cut_links(),
            Harm::DaemonPause => self.cluster.daemon(host).pause(),
            Harm::DaemonKill => self.cluster.daemon(host).kill9(),
            Harm::DaemonStop => self.cluster.daemon(host).term().map(drop),
            Harm::EnginePause if podman::is_on(self.cluster, host) => podman::pause(self.cluster, host),
            Harm::EngineKill if podman::is_on(self.cluster, host) => podman::kill9(self.cluster, host),
            Harm::EnginePause => self.cluster.engine(host).pause(),
            Harm::EngineKill => self.cluster.engine_mut(host).kill9(),
            Harm::FullDisk => self.hardware[host].disk.leave(0),
            Harm::ClockAhead => self.hardware[host].clock.set_days(WRONG_DAYS),
            Harm::ClockBehind => self.hardware[host].clock.set_days(-WRONG_DAYS),
            Harm::DamagedTable => {
                self.cluster.daemon(host).kill9()?;
                folders::damage_table(self.cluster, host)
            }
            Harm::RevertedDisk => {
                let has_only_vote = self.has_only_vote(host);
                self.cluster.cut_power(host)?;
                // Acknowledged writes need a majority of the disks, so a cluster with one voter would lose some.
                if has_only_vote { Ok(()) } else { folders::revert(self.cluster, host) }
            }
        }
    }

    fn end(&mut self, fault: Fault) -> Result<()> {
        self.faults.retain(|&other| other != fault);
        let Fault { harm, host, .. } = fault;
        match harm {
            Harm::PowerCut | Harm::Shutdown | Harm::RevertedDisk => self.cluster.boot(host),
            Harm::Isolation | Harm::TwoWayCut | Harm::OneWayCut => self.cut_links(),
            Harm::DaemonPause => self.cluster.daemon(host).resume(),
            Harm::DaemonKill | Harm::DaemonStop | Harm::DamagedTable => self.cluster.daemon(host).up(),
            Harm::EnginePause if podman::is_on(self.cluster, host) => podman::resume(self.cluster, host),
            Harm::EngineKill if podman::is_on(self.cluster, host) => podman::start(self.cluster, host),
            Harm::EnginePause => self.cluster.engine(host).resume(),
            Harm::EngineKill => self.cluster.engine_mut(host).start(),
            Harm::FullDisk => self.hardware[host].disk.empty(),
            Harm::ClockAhead | Harm::ClockBehind => self.hardware[host].clock.set_days(0),
        }
    }

    /// Returns whether a host may be the only voter, by its own replica.
    fn has_only_vote(&self, host: usize) -> bool {
        let Ok(answer) = self.cluster.cli(host).run("node ls --stale") else { return true };
        let voters = answer["nodes"].as_array().into_iter().flatten().filter(|member| member["voter"] == true);

        let mut names = voters.map(|member| &member["node"]["name"]);
        let is_only = names.all(|name| *name == self.cluster.hosts()[host].name);
        self.record
            .note(format!("  the disk {}", if is_only { "stays: its host has the only vote" } else { "goes back" }));
        is_only
    }

    /// Cuts the links of the present faults, and heals all other links.
    fn cut_links(&self) -> Result<()> {
        let pairs = |&Fault { harm, host, peer }: &Fault| match harm {
            Harm::Isolation => (0..self.writes.len()).flat_map(|other| [(host, other), (other, host)]).collect(),
            Harm::TwoWayCut => vec![(host, peer), (peer, host)],
            Harm::OneWayCut => vec![(host, peer)],
            _ => Vec::new(),
        };
        self.cluster.drop_between(&self.faults.iter().flat_map(pairs).collect::<Vec<_>>())
    }

    fn compose(&self, host: usize, line: &str) -> Result<()> {
        app::compose(self.cluster.client(host), host, line)
    }

    /// Deploys on a host. No fault excuses a failure, because the daemon and the engine of this host run.
    fn redeploy(&self, host: usize, deployment: Deployment) {
        let each = |verb: &str| {
            SERVICES[host].iter().try_for_each(|service| {
                let request = format!("POST /containers/{}/{verb}", app::container(service, host));
                self.cluster.client(host).api(&request, &Value::Null).map(drop)
            })
        };
        let result = match deployment {
            Deployment::DownUp => self.compose(host, "down").and_then(|()| self.compose(host, "up -d")),
            Deployment::Recreate => self.compose(host, "up -d --force-recreate"),
            Deployment::StopStart => each("stop").and_then(|()| each("start")),
            Deployment::Exchange => app::exchange(self.cluster.client(host)),
        };
        self.record.judge(Kind::Refusal, result);

        let line = if matches!(deployment, Deployment::StopStart) { "restart" } else { "up -d --force-recreate" };
        self.record.judge(Kind::Refusal, self.databases.compose(self.cluster, host, line));
    }

    fn all_run(&self) -> Result<()> {
        (0..self.writes.len()).try_for_each(|host| servers::all_run(self.hosts, host))
    }

    /// Checks that writes and the application work again, and that all nodes have all acknowledged writes.
    fn recover(&mut self) -> Result<()> {
        let (record, healed) = (self.record, Instant::now());
        let writes_work = || self.writes.iter().try_for_each(|writes| writes.works_since(healed));
        record.judge(Kind::Refusal, wait_for("writes", RECOVERY, writes_work));
        for writes in self.writes {
            let are_kept = writes.are_kept();
            for host in 0..self.writes.len() {
                let what = format!("the writes on h{}", host + 1);
                record.judge(Kind::LostWrite, wait_for(&what, RECOVERY, || are_kept(&self.cluster.cli(host))));
            }
        }
        let works = || self.all_run().and_then(|()| servers::all_answer(self.hosts));
        if record.judge(Kind::NoComeback, wait_for("the application", RECOVERY, works)).is_none() {
            self.repair()?;
            wait_for("the application after a new deployment", RECOVERY, works)?;
        }
        record.judge(Kind::NoService, self.wait_for_balancers());
        record.judge(Kind::BlockedCall, self.wait_for_rules());
        record.judge(Kind::NoDatabase, self.databases.serves_all(RECOVERY));
        record.judge(Kind::NoDatabase, self.wait_for_postgres());
        self.projects.recover(self.cluster, RECOVERY, record);
        record.note(format!("  recovered after {:.1?}", healed.elapsed()));
        Ok(())
    }

    /// Prints the state of all containers, and replaces the containers, so that the run can continue.
    fn repair(&self) -> Result<()> {
        for (host, services) in SERVICES.iter().enumerate().take(self.writes.len()) {
            for service in *services {
                let name = app::container(service, host);
                let found = self.cluster.client(host).get(&format!("/containers/{name}/json")).unwrap_or_default();
                let (state, address) = (&found["State"], &found["NetworkSettings"]["Networks"][NETWORK]["IPAddress"]);
                self.record.note(format!("  {name}: {} at {address}, error {}", state["Status"], state["Error"]));
            }
        }
        (0..self.writes.len()).try_for_each(|host| {
            let deploy = || self.record.judge(Kind::Refusal, self.compose(host, "up -d --force-recreate"));
            wait_for("a new deployment", RECOVERY, || deploy().context("Compose fails"))
        })
    }
}

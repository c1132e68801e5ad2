//! The endpoints of `pontoon attach` in the table. Unlike an engine, `attach` promises a majority, so each change waits for
//! its report.
//!
//! A node without a table, or beside an older node, writes plain commands. Such an endpoint never becomes a row.
//!
//! `HostTable::attach` gets the addresses from the log with `GrantEndpoint`, adds a row, and waits for its report. The
//! row becomes active after the pass. `detach` removes the interface, and then the row. The collector ends the
//! endpoints of vanished namespaces and of failed requests.
//!
//! A row stores its *owner* from feature level 19 on. Below that level, and without a table, `attach` writes plain
//! commands.

use std::time::Duration;

use pontoon_rules::containers::table::{Answer, Event, with_free_ifnames};
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_store::DiskLevel;
use pontoon_store::model::admin::Origin;
use pontoon_store::model::block::GrantEndpoint;
use pontoon_store::model::command::{Command, CreateEndpoint, OWNERS};
use pontoon_store::model::object::{Endpoint, Labels};
use pontoon_store::model::rejection::Reason;
use pontoon_store::model::workload::Workload;
use pontoon_store::rt::{Instant, sleep_until, spawn_blocking, timeout};

use super::HostTable;
use super::plain::endpoint_of;
use crate::error::{DaemonError, unless_over};
use crate::member::WRITE_DEADLINE;

/// Maximum time for which an attach waits for the creation of the table.
const CREATION_TIMEOUT: Duration = Duration::from_secs(2);

impl HostTable<'_> {
    /// Creates a pending endpoint, and returns it once the log has it. The collector ends the endpoint of a failed call.
    pub(crate) async fn attach(
        self,
        request: &CreateEndpoint,
        labels: &Labels,
        origin: Option<&Origin>,
    ) -> Result<Endpoint, DaemonError> {
        self.check_writable().await?;

        let member = self.member;
        let addresses = (request.network, &request.addresses[..]);
        // Each write has its own deadline, so that the waits on a busy host use up none.
        let end = || Instant::now() + WRITE_DEADLINE;
        let propose = async |command| endpoint_of(member.propose_after_cooling(addresses, command, origin).await?);

        if !self.takes_attached_rows().await {
            let endpoint = propose(Command::CreateEndpoint(request.clone())).await?;
            if !labels.is_empty() {
                member.propose(Command::ReportWorkload(Workload::of(&endpoint, labels.clone(), false)), origin).await?;
            }
            return Ok(endpoint);
        }

        // Another container can take an address or the MAC between the grant and the report. The next grant then chooses
        // another one, or names the reason.
        loop {
            // Until the table has seen the return of an address, it would return the address again after a new grant.
            self.record(request.network, Event::Replicated).await?;
            let granted = propose(Command::GrantEndpoint(GrantEndpoint { request: request.clone() })).await?;

            // The pass reports a namespace that cannot be read.
            let taken = granted.sandbox().and_then(|own| member.direct_kernel.interfaces(own).ok()).unwrap_or_default();
            let granted = with_free_ifnames(&member.replica(), granted, request.ifname.is_some(), taken);

            let answer = self.change(|table, context| table.attach(context, granted, labels.clone())).await??;
            if let Answer::Endpoint(pending) = answer
                && let Some(reported) = self.reported(end(), &pending).await?
            {
                return Ok(reported);
            }
        }
    }

    /// Returns an error if a full disk would stop an attach or a detach after its first effect. The table has its space in
    /// advance, but that does not help on a file system that copies on write.
    pub(crate) async fn check_writable(self) -> Result<(), DaemonError> {
        self.member.check_folder()?;
        self.member.check_takes_entries()?;
        if self.member.store.disk_space().level == DiskLevel::Ample {
            return Ok(());
        }

        let mut file = self.member.containers.file.clone().lock_owned().await;
        let Some(table) = self.get() else { return Ok(()) };
        let probe = spawn_blocking(move || file.probe(&table).map_err(|error| file.error("write", &error)));
        probe.await.map_err(|error| DaemonError::bug(error.to_string()))?
    }

    /// Returns whether a new endpoint becomes a row. A node that has just joined is about to create its table.
    async fn takes_attached_rows(self) -> bool {
        let has_level = self.member.replica().has_level(OWNERS);
        let may_get_table = has_level && self.member.warnings.first(Code::NoTable).is_none();

        if may_get_table {
            let _ = timeout(CREATION_TIMEOUT, self.member.changes().wait_for(|_| self.exists())).await;
        }
        has_level && self.exists()
    }

    /// Records that the interfaces of a pending endpoint exist. Returns the endpoint once the log has it as active.
    pub(crate) async fn activate(self, endpoint: &Endpoint) -> Result<Endpoint, DaemonError> {
        if !endpoint.is_row() {
            let command = Command::ActivateEndpoint { endpoint: endpoint.id, epoch: endpoint.epoch };
            return endpoint_of(self.member.propose(command, None).await?);
        }

        self.change(|table, context| table.activate(context, endpoint)).await??;
        let active = self.reported(Instant::now() + WRITE_DEADLINE, endpoint).await?;

        active.ok_or_else(|| {
            let message = format!("container {} was detached before its attach had ended", endpoint.name);
            DaemonError::new(Reason::EndpointNotFound, message, "attach the container again")
        })
    }

    /// Removes the row of an endpoint whose interfaces are gone. Needs a majority only after the loss of the table.
    pub(crate) async fn detach(
        self,
        end: Instant,
        endpoint: &Endpoint,
        origin: Option<&Origin>,
    ) -> Result<(), DaemonError> {
        if let Some(_no_creation) = self.missing().await {
            let command = Command::RemoveEndpoint { endpoint: endpoint.id, epoch: endpoint.epoch };
            return unless_over(self.member.propose_until(end, command, origin).await);
        }

        let origin = origin.cloned().unwrap_or_else(Origin::daemon);
        self.change(|table, context| table.detach(context, endpoint, origin)).await
    }

    /// Waits until the log has the latest change of a row. Returns the log's endpoint; `None` if the row is gone.
    /// From `end` on, a failure of the reporter ends the wait. A reporter that is only slow does not.
    pub(crate) async fn reported(self, end: Instant, endpoint: &Endpoint) -> Result<Option<Endpoint>, DaemonError> {
        let mut changes = self.member.changes();
        let mut is_failing = self.member.containers.is_report_failing.subscribe();
        let has_failed = async {
            sleep_until(end).await;
            let _ = is_failing.wait_for(|is_failing| *is_failing).await;
        };

        let is_reported = tokio::select! {
            biased;
            _ = changes.wait_for(|_| self.is_reported(endpoint)) => true,
            _ = self.member.unless_stopped(has_failed) => false,
        };
        if !is_reported {
            return Err(self.member.late_write_error().await);
        }

        Ok(self.member.replica().endpoints.get(&endpoint.id).cloned())
    }
}

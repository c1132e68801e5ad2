//! The roles of this host's containers. They share the file of the table, so a role and
//! its rows change together, and also on a full disk.

use std::path::Path;
use std::sync::Arc;

use pontoon_proto::v1;
use pontoon_rules::containers::facts::RunningContainer;
use pontoon_rules::containers::single::{self, RivalList, Roles};
use pontoon_rules::containers::table::{Context, Table};
use pontoon_rules::diagnosis::events::of_roles;
use pontoon_store::model::id::NodeId;
use pontoon_store::rt::wall_clock;
use tracing::warn;

use super::{HostTable, Unwritten};
use crate::error::{DaemonError, ErrorKind};
use crate::json_file::{JsonFile, Outlasts};
use crate::kernel;

/// Name of the file in which format 4 has the roles, in the folder of the table.
const FILE_OF_FORMAT_4: &str = "roles.json";
/// Name of the file with the past of the databases while the host is in no cluster, beside the folder of the table.
const FILE_OF_PAST: &str = "databases.json";

impl HostTable<'_> {
    /// Returns the roles of this host's containers.
    pub(crate) fn roles(self) -> Arc<Roles> {
        self.member.containers.tables.lock().roles.clone()
    }

    /// Returns the rivals that this node knows.
    pub(crate) fn rivals(self) -> Vec<v1::Rival> {
        self.roles().answer(&self.member.view(), self.member.node())
    }

    /// Writes the past of the databases to a file that outlasts a departure. Their volumes stay on the host too.
    pub(crate) fn save_past(self) -> Result<(), DaemonError> {
        let file = past_file(&self.member.containers.folder);
        let Some(past) = self.roles().without_cluster() else {
            let _ = file.remove();
            return Ok(());
        };

        file.write(&past).map_err(|error| {
            let message = format!("cannot record in {} which databases have served: {error}", file.path().display());
            DaemonError::new(ErrorKind::DataDir, message, "check that the disk works and has free space")
        })
    }

    /// Changes the roles, and writes them to disk and into the rows. After an error, nothing has changed.
    pub(crate) async fn change_roles(self, change: impl FnOnce(&mut Roles)) -> Result<(), DaemonError> {
        self.commit_roles(Unwritten::Discard, |roles, _| change(roles)).await
    }

    /// Lets the roles follow the containers of the table.
    pub(crate) async fn follow_rows(self) -> Result<(), DaemonError> {
        self.commit_roles(Unwritten::Discard, Roles::follow).await
    }

    /// Follows the start of a container with a role.
    pub(crate) async fn follow_start(self, name: &str) -> Result<(), DaemonError> {
        self.commit_roles(Unwritten::Discard, |roles, table| roles.follow_start(table, name)).await
    }

    /// Records where the data of a starting container outlasts the container.
    pub(crate) async fn note_paths(self, container: &RunningContainer) -> Result<(), DaemonError> {
        if !single::is_guarded(&container.aliases, &container.labels.effective) {
            return Ok(());
        }

        let change = |roles: &mut Roles, table: &Table| {
            roles.follow(table);
            roles.note_paths(container);
        };
        self.commit_roles(Unwritten::Discard, change).await
    }

    /// Follows the list of another node. That can only close containers, so it also holds if the disk fails. The error
    /// then makes the other node repeat its list.
    pub(crate) async fn hear(self, sender: NodeId, list: &RivalList) -> Result<(), DaemonError> {
        self.commit_roles(Unwritten::Keep, |roles, _| roles.hear(self.member.node(), sender, list)).await
    }

    /// A node without a table has no roles.
    async fn commit_roles(
        self,
        unwritten: Unwritten,
        change: impl FnOnce(&mut Roles, &Table),
    ) -> Result<(), DaemonError> {
        if !self.exists() {
            return Ok(());
        }

        let member = self.member;
        let events = self.commit(unwritten, |table, roles| {
            self.with_context(|context| catch_up(context, table, roles));

            let before = roles.clone();
            change(Arc::make_mut(roles), table);
            of_roles(&member.view(), member.node(), &before, roles, wall_clock())
        });
        member.events.add(events.await?);
        Ok(())
    }
}

/// Restores a table and its roles from the log, if their file went back in time.
pub(super) fn catch_up(context: Context<'_>, table: &mut Table, roles: &mut Arc<Roles>) {
    if let Some(current) = roles.after_reversal(context, table) {
        warn!("this host's table is older than its reports in the log: taking the rows and the roles from the log");
        *roles = Arc::new(current);
    }
}

/// Returns the roles for a starting daemon. `stored`: the roles in the file of the table.
pub(super) fn at_start(folder: &Path, stored: Option<&Roles>, table: Option<&Table>) -> Roles {
    let files = [JsonFile::new(folder.join(FILE_OF_FORMAT_4), Outlasts::PowerCut), past_file(folder)];
    let mut roles = match stored {
        Some(stored) => {
            for file in &files {
                let _ = file.remove();
            }
            stored.clone()
        }
        None => files.iter().find_map(read).unwrap_or_default(),
    };

    // Without a boot id, each start of the daemon counts as a boot.
    roles.start_in(&kernel::boot_id().map_or_else(|_| rand::random::<u64>().to_string(), str::to_owned));
    if let Some(table) = table {
        roles.recover(table);
    }
    roles
}

fn past_file(table_folder: &Path) -> JsonFile<Roles> {
    JsonFile::new(table_folder.with_file_name(FILE_OF_PAST), Outlasts::PowerCut)
}

fn read(file: &JsonFile<Roles>) -> Option<Roles> {
    file.read().unwrap_or_else(|error| {
        let path = file.path().display();
        warn!(%path, %error, "cannot read which containers with data may serve");
        None
    })
}

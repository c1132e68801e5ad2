//! Shared state of the daemon's services.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::RwLock;
use pontoon_store::rt::wall_clock;
use pontoon_store::tasks::TaskBoard;
use pontoon_store::{Store, StoreSlot, ThreadSafe};
use tokio::sync::{Mutex, SetOnce};
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, UnderlayOptions};
use crate::engine::EngineFacts;
use crate::error::{DaemonError, ErrorKind};
use crate::host;
use crate::identity::{DataDir, DataDirError, FolderPresence, Membership};
use crate::kernel::{CardSetting, KernelError, NeighbourLimits};
use crate::member::feature::Features;
use crate::member::{CarriedState, Member};

/// Starts a member with its kernel and its background tasks.
pub(crate) type StartMember = fn(&Arc<Daemon>, Membership, Store, CarriedState) -> Result<Arc<Member>, KernelError>;

/// Daemon, inside or outside a cluster.
#[derive(Debug)]
pub struct Daemon {
    /// Configuration.
    pub config: Config,
    /// The fast card. `None`: the option is off.
    pub(crate) card: Option<CardSetting>,
    /// True if the VXLAN devices send UDP checksums over IPv4.
    pub(crate) vxlan_checksums: bool,
    /// Background tasks, for `pontoon status`.
    pub tasks: TaskBoard,
    /// Store that the peer port serves.
    pub slot: StoreSlot,
    /// Stops the daemon.
    pub stop: CancellationToken,
    /// Ends the process, so that a new process takes over.
    pub(crate) restart: CancellationToken,
    /// Reason why the peer port is open only on loopback, if the interface of `--listen` is missing.
    pub(crate) deafness: SetOnce<DaemonError>,
    /// File of the plugin socket, also if a supervisor has passed the socket.
    pub(crate) plugin_file: SetOnce<PathBuf>,
    /// Neighbour tables of the host.
    pub(crate) neighbours: NeighbourLimits,
    /// Facts about Docker that the cluster's state does not have.
    pub(crate) engine: ThreadSafe<Arc<EngineFacts>>,
    pub(crate) features: ThreadSafe<Features>,
    pub(crate) start_member: StartMember,
    /// Data folder. The lock allows only one change of the cluster membership at a time.
    pub(crate) data: ThreadSafe<Mutex<DataDir>>,
    pub(crate) folder: FolderPresence,
    member: ThreadSafe<RwLock<Option<Arc<Member>>>>,
    /// Task that renews this member's certificate.
    renewal: parking_lot::Mutex<Option<AbortHandle>>,
    /// Set once the daemon knows whether it is a member.
    settled: SetOnce<()>,
    /// Answer to all requests, if the data folder is a copy of another host's folder.
    copy: SetOnce<DaemonError>,
}

impl Daemon {
    /// Creates a daemon outside any cluster. `features` gets the configuration and the facts about the engine.
    pub(crate) fn with_features(
        config: Config,
        data: DataDir,
        slot: StoreSlot,
        stop: CancellationToken,
        features: impl FnOnce(&Config, &Arc<EngineFacts>) -> Features,
        start_member: StartMember,
    ) -> Self {
        let engine = Arc::default();

        Self {
            features: ThreadSafe::new(features(&config, &engine)),
            start_member,
            config,
            card: None,
            vxlan_checksums: true,
            tasks: TaskBoard::new(wall_clock),
            slot,
            stop,
            engine: ThreadSafe::new(engine),
            folder: data.presence().clone(),
            data: ThreadSafe::new(Mutex::new(data)),
            member: ThreadSafe::new(RwLock::new(None)),
            renewal: parking_lot::Mutex::default(),
            settled: SetOnce::new(),
            copy: SetOnce::new(),
            deafness: SetOnce::new(),
            plugin_file: SetOnce::new(),
            restart: CancellationToken::new(),
            neighbours: NeighbourLimits::default(),
        }
    }

    /// Applies the options for the VXLAN packets.
    pub(crate) fn with_underlay(self, options: UnderlayOptions) -> Self {
        let card = options.fast_card().map(|name| CardSetting { name: name.to_owned(), report: Arc::default() });
        Self { card, vxlan_checksums: options.has_checksums(), ..self }
    }

    /// Returns the member, or an error outside a cluster.
    pub fn member(&self) -> Result<Arc<Member>, DaemonError> {
        self.check_original()?;
        self.try_member().ok_or_else(|| {
            DaemonError::new(
                ErrorKind::NotInCluster,
                "this node is in no cluster",
                "pontoon init creates a cluster; pontoon join TOKEN joins an existing cluster",
            )
        })
    }

    /// Returns an error if the data folder is a copy of another host's folder.
    pub(crate) fn check_original(&self) -> Result<(), DaemonError> {
        match self.copy.get() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Returns an error if the data folder was deleted, moved or replaced since the start.
    pub(crate) fn check_folder(&self) -> Result<(), DaemonError> {
        match self.try_member() {
            Some(member) => member.check_folder(),
            None => {
                let refusal =
                    |gone: DataDirError| DaemonError::new(ErrorKind::DataDir, gone.to_string(), "restart pontoond");
                self.folder.check().map_err(refusal)
            }
        }
    }

    /// Records that the data folder is a copy, until the process ends.
    pub(crate) fn set_copy(&self, error: DaemonError) {
        // A second call has no effect.
        let _ = self.copy.set(error);
    }

    /// Returns the member, or `None` outside a cluster.
    pub fn try_member(&self) -> Option<Arc<Member>> {
        self.member.read().clone()
    }

    /// Sets the task that renews the certificate, and aborts the previous task.
    pub(crate) fn set_renewal(&self, task: AbortHandle) {
        if let Some(before) = self.renewal.lock().replace(task) {
            before.abort();
        }
    }

    /// Returns this node's name in its cluster, or the host name outside a cluster.
    pub(crate) fn name(&self) -> String {
        if let Some(member) = self.try_member()
            && let Some(node) = member.replica().nodes.get(&member.node())
        {
            return node.name.clone();
        }
        host::name().unwrap_or_default()
    }

    /// Waits until the daemon knows whether it is a member. After a start, the daemon needs a moment to resume its
    /// membership.
    pub(crate) async fn settled(&self) {
        self.settled.wait().await;
    }

    /// Marks the membership as known, and wakes the callers of [`Self::settled`].
    pub(crate) fn settle(&self) {
        // A second call has no effect.
        let _ = self.settled.set(());
    }

    /// Sets or removes the member. Returns the previous member.
    pub(crate) fn set_member(&self, member: Option<Arc<Member>>) -> Option<Arc<Member>> {
        self.slot.set(member.as_ref().map(|member| member.store().clone()));
        std::mem::replace(&mut *self.member.write(), member)
    }
}

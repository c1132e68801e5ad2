//! The processes of a simulated host: a daemon, and the server of its Docker.

use std::path::Path;
use std::sync::Arc;

use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use pontoon_rules::containers::table::Table;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::state::State;
use pontoon_store::rt::{fs, spawn};
use pontoon_store::{NodeKey, Store, StoreSlot};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::docker::ScriptedDocker;
use super::machine::{self, InMemory};
use crate::api::responder;
use crate::config::{self, Options};
use crate::daemon::Daemon;
use crate::docker::{Driver, simulated};
use crate::error::DaemonError;
use crate::features::services::Services;
use crate::features::services::holders::PortGate;
use crate::identity::{DataDir, Membership};
use crate::kernel::memory::Memory;
use crate::member::CarriedState;
use crate::member::containers::Containers;
use crate::member::containers::view::ViewState;
use crate::member::endpoints::journal::Reuses;
use crate::member::feature::{Feature, Features};

/// The folder of all paths. Some files are not on the simulated disk, and no real folder can have this path.
const FOLDER: &str = "/proc/pontoon";

/// A daemon with Docker's driver, the sync loop, the reporter and the writes for services. The simulation opens its store.
pub struct Process {
    daemon: Arc<Daemon>,
    driver: Driver,
    /// The latest copy of the replica. The simulation asks much more often than the log grows.
    replica: Mutex<Arc<State>>,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.daemon.fmt(f)
    }
}

impl Process {
    /// Starts a daemon on the current host. Docker's calls wait for the first store.
    ///
    /// # Panics
    ///
    /// When the host is off.
    #[expect(clippy::expect_used, reason = "a panic is a violation of the simulation")]
    pub fn start(slot: StoreSlot, key: NodeKey, kernel: Arc<Mutex<Memory>>) -> Self {
        let path = |name: &str| Some(Path::new(FOLDER).join(name));
        let options = Options { data_dir: path("data"), docker: path("docker.sock"), ..Options::default() };
        let config = config::resolve(options, Options::default()).expect("the options are valid");
        fs::create_dir_all(&config.data_dir).expect("the host runs");

        let data = DataDir::without_files(&config.data_dir, key).expect("/dev/null exists");
        let features: [Arc<dyn Feature>; 3] =
            [Arc::new(InMemory(kernel)), Arc::new(PortGate::default()), Arc::new(Services::default())];
        let features = |_: &_, _: &_| Features(features.into());
        let stop = CancellationToken::new();

        let daemon = Arc::new(Daemon::with_features(config, data, slot, stop, features, machine::start_member));
        responder::serve(&daemon);
        Self { driver: Driver::new(daemon.clone()), daemon, replica: Mutex::default() }
    }

    /// Starts a member on a store. After a change of the node's role, that member takes over from the present one.
    pub async fn work_with(&self, store: Store, membership: Membership) -> Result<(), DaemonError> {
        let daemon = &self.daemon;
        let carried = match daemon.try_member() {
            Some(former) => {
                former.end_work().await;
                former.carried_state()
            }
            None => {
                let folder = daemon.data.lock().await.table_path();
                let containers = Containers::open(&folder, membership.cluster, membership.node, Reuses::new())?;
                CarriedState::first(containers, LogIndex::ZERO)
            }
        };

        daemon.set_member(Some(machine::start_member(daemon, membership, store, carried)?));
        daemon.settle();
        Ok(())
    }

    /// Handles a call at the plugin socket, and returns the body of the answer.
    pub async fn call(&self, method: String, request: Vec<u8>) -> Value {
        self.driver.clone().handle(method, request.into(), None).await.1
    }

    /// Returns the replica, the view and the table; `None` before the first store.
    pub fn states(&self) -> Option<(Arc<State>, Arc<State>, Arc<Table>)> {
        let member = self.daemon.try_member()?;
        let mut replica = self.replica.lock();
        if replica.applied_index != member.replica().applied_index {
            *replica = Arc::new(member.replica().clone());
        }

        let view = match member.view() {
            ViewState::Replica(_) => replica.clone(),
            ViewState::Overlaid(view) => view,
        };
        Some((replica.clone(), view, member.table().current()))
    }
}

/// Runs an engine on the current host. Its socket opens at once, and has answers after the boot.
pub async fn serve_docker(docker: Arc<ScriptedDocker>, booted: impl FnOnce()) {
    let mut connections = simulated::listen();
    docker.boot().await;
    booted();

    let api = docker.api();
    while let Some(connection) = connections.recv().await {
        let service = TowerToHyperService::new(api.clone());
        // The date would come from the real clock.
        drop(spawn(http1::Builder::new().auto_date_header(false).serve_connection(TokioIo::new(connection), service)));
    }
}

//! Data folder with the identity of this daemon. The first start creates the key pair; a cluster assigns the ids.
//!
//! ```text
//! node.key       PKCS #8 key pair (Ed25519), readable by its owner only
//! identity.json  format and public key
//!                in a cluster: cluster id, node id, Raft id, members at admission, observer flag, certificates of the node
//!                and of the cluster's authorities
//!                outside: join attempt, and whether the host still has objects of the previous cluster
//! identity.json.next  the identity after a departure that has begun; pontoond never reads it
//! cluster.key    encryption key for the private key of the cluster's authority, readable by its owner only
//! tunnel/        private keys of the WireGuard tunnels, and the latest confirmed step of a switch
//! lock           held while a daemon uses the folder
//! store/         replicated store
//! store.old-N/   store from before a recovery, kept for inspection; pontoond never reads it
//! lost-nodes.json  nodes that a recovery has removed
//! rejoin.json, before-rejoin.backup  an unfinished move into a recovered cluster, and the state before the move
//! table/         containers and unused addresses of this node's engine
//! events         latest events
//! journal        starts without a majority by an earlier release, until the log has them
//! ```

mod departure;
mod error;
mod file;
pub(crate) mod last_vote;
pub(crate) mod lost;
mod modes;
mod presence;
mod traces;
mod tunnel;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use pontoon_store::model::id::{ClusterId, NodeId, RaftId};
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::{Certificate, ClusterKey, HeldKey, NodeKey, PublicKey, RaftPeer, log_owner, write_durably};
use zeroize::Zeroizing;

pub(crate) use departure::Departure;
pub use error::DataDirError;
use error::io_error;
use file::{
    IdentityFile, PeerFile, lock, make_key, raise_format_in_place, read_cluster_key, read_identity, read_key,
    record_of, write_key,
};
pub(crate) use presence::FolderPresence;
pub use tunnel::TunnelFolder;

/// Name of the identity file.
const IDENTITY: &str = "identity.json";

/// Name of the key pair file.
const NODE_KEY: &str = "node.key";

/// Name of the cluster key file.
const CLUSTER_KEY: &str = "cluster.key";

/// Cluster key of an unfinished recovery.
const NEXT_CLUSTER_KEY: &str = "cluster.key.next";

/// Folder of the replicated store.
const STORE: &str = "store";

/// Store of an unfinished recovery.
const NEXT_STORE: &str = "store.new";

/// Name prefix of the stores from before a recovery.
const OLD_STORE: &str = "store.old-";

/// Folder of the tunnel keys.
const TUNNEL: &str = "tunnel";

/// Folder of the table of containers.
const TABLE: &str = "table";

/// Name of the file with the latest events.
pub(crate) const EVENTS: &str = "events";
/// Name of the file with the refusals of policies.
pub(crate) const DROPS: &str = "drops.json";
/// File with the refusals of the egress rules.
pub(crate) const EGRESS_DROPS: &str = "egress-drops.json";

/// Name of the journal file.
pub(crate) const JOURNAL: &str = "journal";

/// Version of the data folder's format. A newer format is refused. Each release needs a new number: an older daemon would
/// ignore the fields that it does not know, and would open a guard, such as an encrypted network or egress rules.
const FORMAT: u32 = 6;

/// Ids and role of this daemon in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Membership {
    /// Cluster id.
    pub cluster: ClusterId,
    /// Node id.
    pub node: NodeId,
    /// Raft id.
    pub raft_id: RaftId,
    /// True if the node is an observer. An observer is outside the Raft membership, so Raft has never used its Raft id.
    pub observer: bool,
}

/// Data folder, locked until this value is dropped.
pub struct DataDir {
    path: PathBuf,
    key: NodeKey,
    cluster_key: HeldKey,
    record: Record,
    presence: FolderPresence,
    _lock: File,
}

/// Content of the identity file, apart from the public key.
#[derive(Debug, Clone, Default)]
struct Record {
    membership: Option<Membership>,
    /// Members of the cluster when this node was admitted.
    members: BTreeMap<RaftId, RaftPeer>,
    /// Number of the unfinished attempt to enter a cluster, see [`DataDir::attempt`].
    attempt: Option<u64>,
    /// True if the host still has objects of a previous cluster.
    unclean: bool,
    /// True if this member has had a log.
    begun: bool,
    /// Last state index that the node had reconciled before its role changed.
    reached: LogIndex,
    certificate: Option<Certificate>,
    /// True until the recovered store has replaced the previous store.
    recovering: bool,
    /// True after the first write of the journal. If the file is missing later, the journal was lost.
    journal: bool,
}

/// Certificates of a node, and the key for issuing certificates.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// Certificate of the node, with the certificates of the authorities.
    pub certificate: Certificate,
    /// Encryption key for the authority's private key, if the node received the key.
    pub cluster_key: Option<ClusterKey>,
}

impl std::fmt::Debug for DataDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DataDir")
            .field("path", &self.path)
            .field("membership", &self.record.membership)
            .finish_non_exhaustive()
    }
}

impl DataDir {
    /// Opens the folder. An empty folder gets a key pair and an identity without a cluster.
    ///
    /// # Errors
    ///
    /// See [`DataDirError`]. The files of a refused folder keep their content.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        modes::make(path)?;
        let lock = lock(path)?;
        modes::tighten(path)?;

        // Read the header first: a newer format may have another key file.
        let identity = read_identity(path)?;
        let record = match &identity {
            Some(file) => record_of(file, path)?,
            None => {
                traces::require_none(path)?;
                Record::default()
            }
        };

        let key = match (read_key(path)?, &identity) {
            (Some(key), Some(file)) if file.public_key == hex::encode(key.public()) => key,
            (Some(_), Some(file)) => {
                return Err(DataDirError::OtherNode { path: path.into(), named: file.public_key.clone() });
            }
            (None, Some(_)) if record.membership.is_some() => {
                return Err(DataDirError::KeyMissing { path: path.into() });
            }
            // The folder is empty, or has no key after a reset.
            _ => Self::begin_folder(path, &record)?,
        };
        match (&record.certificate, record.membership) {
            (Some(certificate), Some(_)) => install_certificate(&key, certificate, path)?,
            (None, Some(_)) => return Err(DataDirError::NoCertificate { path: path.into() }),
            (_, None) => {}
        }

        // After an interrupted recovery, the new key is in `cluster.key.next`, or already in `cluster.key`.
        let next_key = path.join(NEXT_CLUSTER_KEY);
        let key_file = if record.recovering && next_key.exists() { next_key } else { path.join(CLUSTER_KEY) };
        let cluster_key = read_cluster_key(&key_file)?;

        // From now on, an older daemon must refuse the folder.
        if let Some(older) = identity.map(|file| file.format).filter(|format| *format < FORMAT) {
            let written = write_record(&path.join(IDENTITY), &key, &record);
            written.or_else(|error| raise_format_in_place(path, older).map_err(|_| error))?;
        }

        let presence = FolderPresence::of(path)?;
        Ok(Self { path: path.into(), key, cluster_key: cluster_key.into(), record, presence, _lock: lock })
    }

    /// Returns a folder that only names its paths. The simulation keeps the identity itself.
    #[cfg(feature = "sim")]
    pub(crate) fn without_files(path: &Path, key: NodeKey) -> io::Result<Self> {
        let lock = File::open("/dev/null")?;
        let presence = FolderPresence::simulated(path);
        Ok(Self { path: path.into(), key, cluster_key: None.into(), record: Record::default(), presence, _lock: lock })
    }

    /// Creates the key pair of a node without a cluster. The identity is written first, because [`DataDir::open`]
    /// refuses a folder that has a key but no identity.
    fn begin_folder(path: &Path, record: &Record) -> Result<NodeKey, DataDirError> {
        let (pkcs8, key) = make_key(path)?;
        write_record(&path.join(IDENTITY), &key, record)?;
        write_key(path, &pkcs8)?;
        Ok(key)
    }

    /// Returns a check for the loss of the folder, which needs no lock.
    pub(crate) fn presence(&self) -> &FolderPresence {
        &self.presence
    }

    /// Returns the membership of this daemon; `None` outside a cluster.
    pub fn membership(&self) -> Option<Membership> {
        self.record.membership
    }

    /// Returns the members at admission, as reported by the admitting member.
    pub fn members(&self) -> &BTreeMap<RaftId, RaftPeer> {
        &self.record.members
    }

    /// Returns the key pair.
    pub fn key(&self) -> &NodeKey {
        &self.key
    }

    /// Returns the public half of the key pair.
    pub fn public_key(&self) -> PublicKey {
        self.key.public()
    }

    /// Returns the encryption key for the authority's private key, if known.
    pub fn cluster_key(&self) -> &HeldKey {
        &self.cluster_key
    }

    /// Writes the cluster key to disk, durably. If this daemon does not know the key, the file stays unchanged.
    pub fn keep_cluster_key(&self) -> Result<(), DataDirError> {
        self.cluster_key.get().map_or(Ok(()), |key| self.update_cluster_key(&key))
    }

    /// Writes a cluster key to disk, durably, and then holds the key in memory.
    pub(crate) fn store_cluster_key(&self, key: ClusterKey) -> Result<(), DataDirError> {
        self.update_cluster_key(&key)?;
        self.cluster_key.set(Some(key));
        Ok(())
    }

    fn update_cluster_key(&self, key: &ClusterKey) -> Result<(), DataDirError> {
        let is_on_disk = read_cluster_key(&self.path.join(CLUSTER_KEY))?.as_ref() == Some(key);
        if is_on_disk { Ok(()) } else { self.write_cluster_key(CLUSTER_KEY, key) }
    }

    /// Removes the cluster key from disk, because the cluster is locked.
    pub fn remove_cluster_key(&self) -> Result<(), DataDirError> {
        remove_if_there(&self.path.join(CLUSTER_KEY))
    }

    /// Holds the cluster key in memory while a cluster is founded. [`DataDir::enter`] writes the key to disk.
    pub fn set_cluster_key(&mut self, key: ClusterKey) {
        self.cluster_key = Some(key).into();
    }

    /// Returns the folder of the replicated store.
    pub fn store_path(&self) -> PathBuf {
        self.path.join(STORE)
    }

    /// Returns the folder of the table of containers.
    pub(crate) fn table_path(&self) -> PathBuf {
        self.path.join(TABLE)
    }

    /// Returns the path of the journal.
    pub fn journal_path(&self) -> PathBuf {
        self.path.join(JOURNAL)
    }

    /// Returns whether the journal was written before and is now missing or empty.
    #[doc(hidden)]
    pub fn has_lost_journal(&self) -> bool {
        self.record.journal && fs::metadata(self.journal_path()).map_or(true, |found| found.len() == 0)
    }

    /// Records durably that the journal exists.
    #[doc(hidden)]
    pub fn begin_journal(&mut self) -> Result<(), DataDirError> {
        if self.record.journal { Ok(()) } else { self.write(Record { journal: true, ..self.record.clone() }) }
    }

    /// Returns whether this member has had a log. Such a member must not continue without a log.
    pub fn begun(&self) -> bool {
        self.record.begun
    }

    /// Records durably that this member has a log. Call before the member takes part in the cluster.
    pub fn begin(&mut self) -> Result<(), DataDirError> {
        if self.record.begun { Ok(()) } else { self.write(Record { begun: true, ..self.record.clone() }) }
    }

    /// Writes the membership and the other members to disk, durably. After a restart, the daemon continues as this
    /// member.
    pub fn enter(
        &mut self,
        membership: Membership,
        members: BTreeMap<RaftId, RaftPeer>,
        credentials: Credentials,
    ) -> Result<(), DataDirError> {
        let Credentials { certificate, cluster_key } = credentials;
        install_certificate(&self.key, &certificate, &self.path)?;

        match &cluster_key {
            Some(key) => self.write_cluster_key(CLUSTER_KEY, key)?,
            None => remove_if_there(&self.path.join(CLUSTER_KEY))?,
        }
        self.cluster_key.set(cluster_key);

        let certificate = Some(certificate);
        // The new record does not keep `unclean`: the first pass of the new membership removes leftovers of an earlier
        // membership.
        self.write(Record { membership: Some(membership), members, certificate, ..Record::default() })
    }

    fn write_cluster_key(&self, name: &str, key: &ClusterKey) -> Result<(), DataDirError> {
        let path = self.path.join(name);
        let text = Zeroizing::new(hex::encode(key.bytes()));
        write_durably(&path, text.as_bytes()).map_err(io_error("write", &path))
    }

    /// Returns the folder of the recovered store.
    pub fn recovered_path(&self) -> PathBuf {
        self.path.join(NEXT_STORE)
    }

    /// Removes leftovers of an unfinished recovery.
    pub fn remove_recovered(&self) -> Result<(), DataDirError> {
        remove_if_there(&self.path.join(NEXT_CLUSTER_KEY))?;
        remove_folder(&self.recovered_path())
    }

    /// Records the membership in the recovered cluster, durably. After a restart, the daemon continues as a member of
    /// this cluster, once [`DataDir::finish_recovery`] has moved the store from [`DataDir::recovered_path`].
    pub fn begin_recovery(&mut self, membership: Membership, credentials: Credentials) -> Result<(), DataDirError> {
        let Credentials { certificate, cluster_key } = credentials;

        // The current files stay unchanged until the record is written.
        if let Some(key) = &cluster_key {
            self.write_cluster_key(NEXT_CLUSTER_KEY, key)?;
        }
        self.write(Record {
            membership: Some(membership),
            certificate: Some(certificate.clone()),
            recovering: true,
            begun: true,
            journal: self.record.journal,
            ..Record::default()
        })?;

        self.cluster_key = cluster_key.into();
        install_certificate(&self.key, &certificate, &self.path)
    }

    /// Replaces the store with the recovered store, if a recovery is unfinished. The old store stays beside the new
    /// store.
    pub fn finish_recovery(&mut self) -> Result<(), DataDirError> {
        if !self.record.recovering {
            return Ok(());
        }

        // An interrupted call may have done some of the renames.
        let recovered = self.recovered_path();
        let store = self.store_path();
        if recovered.exists() {
            let mut old_paths = (1..).map(|number| self.path.join(format!("{OLD_STORE}{number}")));
            if let Some(old) = old_paths.find(|path| !path.exists())
                && store.exists()
            {
                fs::rename(&store, &old).map_err(io_error("rename to", &old))?;
            }
            fs::rename(&recovered, &store).map_err(io_error("rename to", &store))?;
        }

        let next_key = self.path.join(NEXT_CLUSTER_KEY);
        let key = self.path.join(CLUSTER_KEY);
        if next_key.exists() {
            fs::rename(&next_key, &key).map_err(io_error("rename to", &key))?;
        }

        // The renames must be durable before the record calls the recovery finished.
        File::open(&self.path).and_then(|dir| dir.sync_all()).map_err(io_error("sync", &self.path))?;
        self.write(Record { recovering: false, ..self.record.clone() })
    }

    /// Records a new role in the cluster, durably, and the last state index that the node had reconciled.
    pub fn become_other(
        &mut self,
        membership: Membership,
        members: BTreeMap<RaftId, RaftPeer>,
        reached: LogIndex,
    ) -> Result<(), DataDirError> {
        let Record { certificate, journal, .. } = self.record.clone();
        self.write(Record { membership: Some(membership), members, reached, certificate, journal, ..Record::default() })
    }

    /// Replaces the node's certificate and the trusted authorities, durably.
    pub fn renew(&mut self, certificate: Certificate) -> Result<(), DataDirError> {
        install_certificate(&self.key, &certificate, &self.path)?;
        self.write(Record { certificate: Some(certificate), ..self.record.clone() })
    }

    /// Returns the last state index that the node had reconciled before its role changed; 0 if the role never changed.
    pub fn reached(&self) -> LogIndex {
        self.record.reached
    }

    /// Returns the number of the attempt to enter a cluster. The number is durable and stays the same until an attempt
    /// succeeds. A daemon killed between admission and [`DataDir::enter`] asks again with this number and gets the same
    /// node id and Raft id. Reusing these ids is safe, because nothing was stored under them yet.
    pub fn attempt(&mut self) -> Result<u64, DataDirError> {
        if let Some(attempt) = self.record.attempt {
            return Ok(attempt);
        }

        // 0 means no attempt.
        let attempt = rand::random::<u64>().max(1);
        self.write(Record { attempt: Some(attempt), ..self.record.clone() })?;
        Ok(attempt)
    }

    /// Removes the key pair of a host outside a cluster. The next start creates a new key pair.
    pub(crate) fn remove_key(&self) -> Result<(), DataDirError> {
        remove_if_there(&self.path.join(NODE_KEY))
    }

    /// Returns whether the host still has objects of a previous cluster.
    pub fn unclean(&self) -> bool {
        self.record.unclean
    }

    /// Records that the host has no objects of a previous cluster any more.
    pub fn cleaned(&mut self) -> Result<(), DataDirError> {
        self.write(Record { unclean: false, ..self.record.clone() })
    }

    /// Removes store, table, journal, cluster key and tunnel keys when no membership needs them, as after an unfinished
    /// join.
    pub fn remove_store(&self) -> Result<(), DataDirError> {
        remove_if_there(&self.path.join(CLUSTER_KEY))?;
        self.remove_recovered()?;
        remove_folder(&self.path.join(TUNNEL))?;
        remove_folder(&self.store_path())?;
        remove_folder(&self.table_path())?;
        remove_if_there(&self.path.join(lost::FILE))?;
        remove_if_there(&self.path.join(EVENTS))?;
        remove_if_there(&self.path.join(DROPS))?;
        remove_if_there(&self.path.join(EGRESS_DROPS))?;
        remove_if_there(&self.journal_path())
    }

    /// Removes the log that an observer had as a member: the observer must not vote with an old log.
    ///
    /// # Errors
    ///
    /// The log does not belong to an earlier Raft id of this node. The identity is then outdated, or belongs to another
    /// node.
    pub fn remove_log(&self) -> Result<(), DataDirError> {
        let owner = log_owner(&self.store_path()).map_err(io_error("read the log in", &self.store_path()))?;
        if let (Some((cluster, raft_id)), Some(me)) = (owner, self.record.membership)
            && (cluster != me.cluster || raft_id == me.raft_id)
        {
            return Err(DataDirError::OtherLog { path: self.path.clone(), cluster, raft_id });
        }

        // The files `differs` and `rewound` describe the removed replica.
        for mark in ["differs", "rewound"] {
            remove_if_there(&self.store_path().join(mark))?;
        }
        for part in ["log", "state", "snapshots"] {
            self.remove_from_store(part)?;
        }
        Ok(())
    }

    /// Removes the replica that a member had as an observer.
    pub fn remove_copy(&self) -> Result<(), DataDirError> {
        self.remove_from_store("observed")
    }

    /// Removes a part of the store, durably: after a power cut the old part must not reappear beside newer data.
    fn remove_from_store(&self, part: &str) -> Result<(), DataDirError> {
        let store = self.store_path();
        let path = store.join(part);

        let sync = || File::open(&store).and_then(|dir| dir.sync_all());
        match fs::remove_dir_all(&path).and_then(|()| sync()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("remove", &path)(error)),
            _ => Ok(()),
        }
    }

    /// Replaces the record on disk, and then in memory.
    fn write(&mut self, record: Record) -> Result<(), DataDirError> {
        self.presence.check()?;
        write_record(&self.path.join(IDENTITY), &self.key, &record)?;
        self.record = record;
        Ok(())
    }
}

/// Writes an identity file, durably.
fn write_record(path: &Path, key: &NodeKey, record: &Record) -> Result<(), DataDirError> {
    let membership = record.membership;
    let certificate = record.certificate.as_ref();
    let members = record
        .members
        .iter()
        .map(|(id, peer)| (id.0, PeerFile { address: peer.address.clone(), public_key: hex::encode(peer.key) }));

    let file = IdentityFile {
        format: FORMAT,
        public_key: hex::encode(key.public()),
        cluster_id: membership.map(|own| own.cluster.to_string()),
        node_id: membership.map(|own| own.node.0),
        raft_id: membership.map(|own| own.raft_id.0),
        members: members.collect(),
        attempt: record.attempt,
        unclean: record.unclean,
        begun: record.begun,
        observer: membership.is_some_and(|own| own.observer),
        reached: record.reached.0,
        recovering: record.recovering,
        journal: record.journal,
        certificate: certificate.map(|chain| chain.own.clone()).unwrap_or_default(),
        authority: certificate.map_or(0, |chain| chain.authority),
        crossed: certificate.map(|chain| chain.cross_signed.clone()).unwrap_or_default(),
        authorities: certificate.into_iter().flat_map(|chain| &chain.authorities).map(hex::encode).collect(),
    };

    let text = serde_json::to_string_pretty(&file).expect("strings and numbers always serialise");
    write_durably(path, text.as_bytes()).map_err(io_error("write", path))
}

/// Installs the node's certificate in the key.
fn install_certificate(key: &NodeKey, certificate: &Certificate, dir: &Path) -> Result<(), DataDirError> {
    key.certify(certificate.clone()).map_err(|error| DataDirError::Corrupt {
        path: dir.join(IDENTITY),
        why: format!("the node's certificate: {error}"),
    })
}

fn remove_if_there(path: &Path) -> Result<(), DataDirError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("remove", path)(error)),
        _ => Ok(()),
    }
}

fn remove_folder(path: &Path) -> Result<(), DataDirError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("remove", path)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;

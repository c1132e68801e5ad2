//! Copy of the cluster's state in sled. The copy is one tree with all objects, the last log id, the membership and the
//! hash of the state. One batch has the changes of many entries.
//!
//! No answer waits for sled. After a power failure, the copy may be old or damaged. The log brings an old copy
//! up to date. The store rebuilds a damaged copy from a snapshot and the log. If the disk has no space for sled, the
//! state is only in memory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_proto::v1;
use prost::Message;
use thiserror::Error;

#[cfg(feature = "sim")]
use super::memory_sled::{self as sled, open_with_slack};
use super::pages::{Page, objects_of, place_of};
#[cfg(not(feature = "sim"))]
use super::sled_threads::open_with_slack;
use crate::codec::{CodecError, object_hash, stored_hash_has_texts};
use crate::model::apply::ObjectKey;
use crate::model::hash::StateHash;
use crate::model::log_index::LogIndex;
use crate::model::state::State;
use crate::model::time::Timestamp;
use crate::rt::{Instant, fs, now};

/// Key of the metadata. The keys of objects begin with 1 or more.
const META: &[u8] = &[0];
/// Size of sled's cache. The state is in memory as well, so sled is rarely read.
const CACHE_BYTES: u64 = 1 << 20;

/// Free bytes required to open sled: sled fails in the middle of an operation when the disk is full.
const MIN_FREE_TO_OPEN: u64 = 16 << 20;
/// Free bytes required to write the state to sled again.
const MIN_FREE_TO_RESUME: u64 = 64 << 20;
/// Delay between two attempts to write the state to sled again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Metadata stored beside the objects.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct StateMeta {
    /// Last applied entry and the membership, as in a snapshot.
    pub(crate) applied: v1::SnapshotHeader,
    /// Clock of the state.
    pub(crate) clock: Timestamp,
    /// Hash of the state: [`State::hash`].
    pub(crate) hash: StateHash,
}

/// Changes that sled takes together.
#[derive(Debug)]
pub(crate) struct StateBatch {
    /// Key and value of each object. `None` removes the object.
    pub(crate) rows: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// True if the rows replace all objects.
    pub(crate) is_whole: bool,
    /// Metadata of the state after the batch.
    pub(crate) meta: StateMeta,
}

/// State database: sled, or memory while sled cannot be opened.
#[derive(Debug)]
pub(crate) struct StateDb {
    dir: PathBuf,
    place: Mutex<StateStorage>,
    in_memory: Arc<AtomicBool>,
}

/// Current storage of the state.
#[derive(Debug)]
enum StateStorage {
    Sled(Sled),
    /// Memory only. `retry` is the time of the next attempt to open sled.
    Memory {
        retry: Instant,
    },
}

/// Open sled database.
#[derive(Debug)]
struct Sled {
    tree: sled::Tree,
    db: sled::Db,
}

/// Error while opening or writing the state.
#[derive(Debug, Error)]
pub(crate) enum StateError {
    /// sled failed.
    #[error("cannot {operation} the state in {}", path.display())]
    Sled {
        /// Failed operation.
        operation: &'static str,
        /// Folder.
        path: PathBuf,
        /// Cause.
        #[source]
        source: sled::Error,
    },
    /// A damaged folder cannot be renamed.
    #[error("cannot move the damaged state {} aside", path.display())]
    Aside {
        /// Folder.
        path: PathBuf,
        /// Cause.
        #[source]
        source: io::Error,
    },
    /// Another process has the state open.
    #[error(
        "the state in {} is in use: another pontoond runs with this data folder; stop the other pontoond first",
        path.display()
    )]
    InUse {
        /// Folder.
        path: PathBuf,
    },
}

/// Reason not to use a stored state.
#[derive(Debug, Error)]
enum UnusableState {
    #[error("sled cannot read the state")]
    Sled(#[from] sled::Error),
    #[error("an object cannot be decoded")]
    Object(#[from] CodecError),
    #[error("the metadata cannot be decoded")]
    Meta,
    #[error("a page cannot be decoded")]
    Page,
    #[error("the hash is {found}, but should be {expected}")]
    Hash { found: StateHash, expected: StateHash },
}

impl StateDb {
    /// Opens and checks the state in a folder. A damaged folder is renamed and replaced by an empty state. Without
    /// space for sled, the state begins empty and in memory.
    ///
    /// # Errors
    ///
    /// Another process uses the folder; the system refuses access, for example for lack of rights; a damaged folder
    /// cannot be renamed.
    pub(crate) fn open(dir: &Path) -> Result<(Self, State, StateMeta), StateError> {
        let opened = if has_free(dir, MIN_FREE_TO_OPEN) { Sled::open(dir).map(Some) } else { Ok(None) };
        let (place, state, meta) = match opened {
            Ok(Some((sled, state, meta))) => (StateStorage::Sled(sled), state, meta),
            Err(StateError::Sled { source, .. }) if !is_full(&source) => {
                return Err(StateError::Sled { operation: "open", path: dir.to_owned(), source });
            }
            Ok(None) | Err(StateError::Sled { .. }) => {
                tracing::warn!(path = %dir.display(), "the disk is full: pontoond builds the state again in memory");
                (StateStorage::Memory { retry: now() + RETRY_DELAY }, State::default(), StateMeta::default())
            }
            Err(error) => return Err(error),
        };
        let in_memory = Arc::new(AtomicBool::new(matches!(place, StateStorage::Memory { .. })));
        Ok((Self { dir: dir.to_owned(), place: Mutex::new(place), in_memory }, state, meta))
    }

    /// Returns a flag that is true while the state is only in memory.
    pub(crate) fn in_memory(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.in_memory)
    }

    /// Writes and flushes a batch. If the disk is full, drops all batches until [`Self::resume`] succeeds.
    pub(crate) fn write(&self, batch: StateBatch) -> Result<(), StateError> {
        let mut place = self.place.lock();
        let StateStorage::Sled(sled) = &*place else { return Ok(()) };
        match sled.write(batch) {
            Err(error) if is_full(&error) => {
                tracing::warn!("the disk is full: pontoond keeps the state in memory");
                *place = StateStorage::Memory { retry: now() + RETRY_DELAY };
            }
            written => written.map_err(|source| self.error("write", source))?,
        }
        self.in_memory.store(matches!(*place, StateStorage::Memory { .. }), Ordering::Relaxed);
        Ok(())
    }

    /// Opens sled if the state is only in memory and the disk has space again. Returns true if sled was opened. The
    /// copy in sled is then outdated, and the next batch must have all objects.
    pub(crate) fn resume(&self) -> bool {
        let place = &mut *self.place.lock();
        if !matches!(place, StateStorage::Memory { retry } if now() >= *retry && has_free(&self.dir, MIN_FREE_TO_RESUME))
        {
            return false;
        }
        let opened = Sled::open(&self.dir);
        match opened {
            Ok((sled, ..)) => *place = StateStorage::Sled(sled),
            Err(error) => {
                tracing::warn!(error = crate::error_chain(&error), "pontoond still keeps the state in memory");
                *place = StateStorage::Memory { retry: now() + RETRY_DELAY };
            }
        }
        matches!(place, StateStorage::Sled(_))
    }

    fn error(&self, operation: &'static str, source: sled::Error) -> StateError {
        StateError::Sled { operation, path: self.dir.clone(), source }
    }
}

impl Sled {
    fn open(dir: &Path) -> Result<(Self, State, StateMeta), StateError> {
        let reason = match open_sled(dir) {
            Ok(db) => match Self::load(db) {
                Ok(loaded) => return Ok(loaded),
                Err(reason) => reason,
            },
            Err(source) if is_locked(&source) => return Err(StateError::InUse { path: dir.to_owned() }),
            Err(source) => UnusableState::Sled(source),
        };
        let reason = match reason {
            UnusableState::Sled(source) if !is_damage(&source) => {
                return Err(StateError::Sled { operation: "open", path: dir.to_owned(), source });
            }
            reason => reason,
        };
        let aside = move_aside(dir).map_err(|source| StateError::Aside { path: dir.to_owned(), source })?;
        tracing::warn!(
            reason = &reason as &dyn std::error::Error,
            kept = %aside.display(),
            "the state on disk is damaged: pontoond builds the state again from the snapshot and the log"
        );
        let opened = open_sled(dir).map_err(UnusableState::Sled).and_then(Self::load);
        opened.map_err(|error| {
            let source = match error {
                UnusableState::Sled(source) => source,
                error => sled::Error::Io(io::Error::other(error.to_string())),
            };
            StateError::Sled { operation: "begin", path: dir.to_owned(), source }
        })
    }

    fn load(db: sled::Db) -> Result<(Self, State, StateMeta), UnusableState> {
        let tree = db.open_tree("state")?;
        let meta = match tree.get(META)? {
            Some(bytes) => StateMeta::decode(&bytes).ok_or(UnusableState::Meta)?,
            None => StateMeta::default(),
        };
        let (mut objects, mut lacks_pages) = (Vec::new(), false);
        for row in tree.range(vec![1_u8]..) {
            let (key, value) = row?;
            lacks_pages |= place_of(&key).is_some();
            objects.extend(objects_of(&key, &value).ok_or(UnusableState::Page)?);
        }
        let cluster = objects.iter().find(|(key, _)| **key == *ObjectKey::Cluster.key()).map(|(_, value)| &**value);
        let texts = stored_hash_has_texts(cluster);
        let hashes = objects.iter().map(|(key, value)| object_hash(key, value, texts));
        let found: StateHash = hashes.sum();
        if found != meta.hash {
            return Err(UnusableState::Hash { found, expected: meta.hash });
        }
        let index = meta.applied.last_log_id.as_ref().map_or(0, |id| id.index);
        let state = State::from_objects(objects.iter().map(|(key, value)| (key, value)), LogIndex(index), meta.clock)?;
        let sled = Self { tree, db };
        if lacks_pages {
            // Version 0.2.0 had a row for each object.
            let rows = objects.into_iter().map(|(key, value)| (key, Some(value))).collect();
            sled.write(StateBatch { rows, is_whole: true, meta: meta.clone() })?;
        }
        Ok((sled, state, meta))
    }

    fn write(&self, StateBatch { rows, is_whole, meta }: StateBatch) -> Result<(), sled::Error> {
        let mut batch = sled::Batch::default();
        if is_whole {
            for key in self.tree.iter().keys() {
                batch.remove(key?);
            }
        }
        let mut pages = BTreeMap::<_, Vec<_>>::new();
        for (key, value) in rows {
            match (place_of(&key), value) {
                (Some((page, place)), value) => pages.entry(page).or_default().push((place, value)),
                (None, Some(value)) => batch.insert(key, value),
                (None, None) => batch.remove(key),
            }
        }
        for (key, changes) in pages {
            let old = if is_whole { None } else { self.tree.get(&key)? };
            let mut page = Page::decode(old.as_deref().unwrap_or_default()).map_err(io::Error::other)?;
            for (place, value) in changes {
                page.objects.remove(&place);
                page.objects.extend(value.map(|value| (place, value)));
            }
            if page.objects.is_empty() { batch.remove(key) } else { batch.insert(key, page.encode_to_vec()) }
        }
        batch.insert(META, meta.encode());
        self.tree.apply_batch(batch)?;
        self.db.flush().map(drop)
    }
}

impl StateMeta {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = self.clock.0.to_le_bytes().to_vec();
        bytes.extend_from_slice(&self.hash.0.to_le_bytes());
        bytes.extend_from_slice(&self.applied.encode_to_vec());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (clock, rest) = bytes.split_first_chunk::<8>()?;
        let (hash, rest) = rest.split_first_chunk::<16>()?;
        let applied = v1::SnapshotHeader::decode(rest).ok()?;
        Some(Self {
            applied,
            clock: Timestamp(u64::from_le_bytes(*clock)),
            hash: StateHash(u128::from_le_bytes(*hash)),
        })
    }
}

fn open_sled(dir: &Path) -> Result<sled::Db, sled::Error> {
    let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None);
    open_with_slack(&config.mode(sled::Mode::HighThroughput))
}

/// Beginning of sled's message when a file cannot be locked (sled 0.34, `Config::try_lock`). sled reports the cause
/// only as text.
const LOCK_FAILED: &str = "could not acquire lock on ";

/// Returns whether a disk has this many free bytes. `dir` may not exist yet.
fn has_free(dir: &Path, bytes: u64) -> bool {
    // If the free space is unknown, assume that there is enough.
    !fs::free(dir.parent().unwrap_or(dir)).is_ok_and(|free| free < bytes)
}

/// Returns whether a full disk caused the error. sled keeps the kind of an I/O error, but not always the `errno`.
fn is_full(error: &sled::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error, sled::Error::Io(error) if matches!(error.kind(), StorageFull | QuotaExceeded))
}

fn is_locked(error: &sled::Error) -> bool {
    let sled::Error::Io(error) = error else { return false };
    let text = error.to_string();
    // flock returns EWOULDBLOCK if another process has the lock.
    error.kind() == io::ErrorKind::Other && text.starts_with(LOCK_FAILED) && text.contains("kind: WouldBlock")
}

/// Returns whether damaged files caused the error. For other errors, for example missing permissions, the state is
/// intact.
fn is_damage(error: &sled::Error) -> bool {
    use io::ErrorKind::{InvalidInput, NotFound};
    if is_full(error) {
        return false;
    }
    let sled::Error::Io(error) = error else { return true };
    if error.raw_os_error().is_none() {
        return !error.to_string().starts_with(LOCK_FAILED);
    }
    // Damaged data can refer to a missing offset or file.
    matches!(error.kind(), InvalidInput | NotFound)
}

/// Renames a folder to `….bad-1`. Only the latest folder is kept: a daemon that finds damage at each start must not
/// fill the disk.
fn move_aside(dir: &Path) -> io::Result<PathBuf> {
    let aside = dir.with_extension("bad-1");
    match fs::remove_dir_all(&aside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::rename(dir, &aside)?;
    Ok(aside)
}

/// Removes the first network from a stored state. With `hashed`, also updates the stored hash, as an apply would.
#[cfg(test)]
pub(crate) fn lose_an_object(dir: &Path, hashed: bool) {
    // The previous owner may still be closing the database.
    let end = std::time::Instant::now() + std::time::Duration::from_secs(10);
    let db = loop {
        match open_sled(dir) {
            Err(error) if is_locked(&error) && std::time::Instant::now() < end => std::thread::yield_now(),
            opened => break opened.unwrap(),
        }
    };
    let tree = db.open_tree("state").unwrap();
    let (key, value) = tree.range(vec![3_u8]..).next().unwrap().unwrap();
    if hashed {
        let mut meta = StateMeta::decode(&tree.get(META).unwrap().unwrap()).unwrap();
        meta.hash -= object_hash(&key, &value, false);
        tree.insert(META, meta.encode()).unwrap();
    }
    tree.remove(key).unwrap();
    db.flush().unwrap();
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use tempfile::TempDir;

    use super::*;
    use crate::disk::dirty_set::DirtySet;
    use crate::model::admin::{Audited, Origin};
    use crate::model::command::WORDED_FREELY;
    use crate::model::fixtures::settings;
    use crate::model::id::NodeId;
    use crate::model::object::Cluster;

    #[test]
    fn one_that_is_open_is_in_use_and_stays() {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("state");
        let opened = StateDb::open(&path).unwrap();
        assert!(matches!(StateDb::open(&path), Err(StateError::InUse { .. })));
        drop(opened);
        assert!(!dir.path().join("state.bad-1").exists());
    }

    /// If the system refuses access, the state is intact, and a later start may succeed. Only damage moves the state
    /// aside.
    #[test]
    fn only_damage_moves_it_aside() {
        for code in [13, 24, 28, 5, 30, 12] {
            let error = sled::Error::Io(io::Error::from_raw_os_error(code));
            assert!(!is_damage(&error) && !is_locked(&error), "{error}");
        }
        let other = |text: &str| sled::Error::Io(io::Error::other(text));
        let denied = other("could not acquire lock on \"/blocked\": Os { code: 37, kind: Other, message: \"\" }");
        assert!(!is_damage(&denied) && !is_locked(&denied));
        assert!(!is_locked(&other("a block is missing")));
        for damage in [
            sled::Error::Corruption { at: None, bt: () },
            sled::Error::Unsupported("a format".to_owned()),
            sled::Error::Io(ErrorKind::UnexpectedEof.into()),
            other("encountered torn segment"),
        ] {
            assert!(is_damage(&damage), "{damage}");
        }
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("state");
        fs::write(&path, "a file where a folder should be").unwrap();
        assert!(matches!(StateDb::open(&path), Err(StateError::Sled { .. })));
        assert!(path.exists() && !dir.path().join("state.bad-1").exists());
    }

    /// A new feature level changes the hashes of all objects, not only of the objects that the entry changes.
    #[test]
    fn the_hash_on_disk_follows_the_feature_level() {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("state");
        let (db, mut state, _) = StateDb::open(&path).unwrap();
        let mut unwritten = DirtySet::none(&state);
        let origin = Origin { who: "alice".into(), from: "192.0.2.7".into() };
        let audited =
            Audited { index: LogIndex(1), time: Timestamp(2), node: NodeId(1), origin, what: "made a network".into() };
        state.audit.insert(LogIndex(1), audited);
        unwritten.record(&state, [ObjectKey::Audited(LogIndex(1))]);
        for feature_level in [WORDED_FREELY - 1, WORDED_FREELY] {
            state.cluster = Some(Cluster { feature_level, ..settings() });
            unwritten.record(&state, [ObjectKey::Cluster]);
            assert_eq!(unwritten.hash(), state.hash());
            db.write(unwritten.take(&state, v1::SnapshotHeader::default(), false)).unwrap();
        }
        drop(db);
        assert_eq!(StateDb::open(&path).unwrap().2.hash, state.hash());
        assert!(!dir.path().join("state.bad-1").exists());
    }

    #[test]
    fn the_audit_log_needs_few_rows_and_survives_a_restart() {
        let dir = TempDir::new().unwrap();
        let (sled, mut state, _) = Sled::open(&dir.path().join("state")).unwrap();
        let mut unwritten = DirtySet::none(&state);
        for index in (100..600).map(LogIndex) {
            let (origin, oldest) = (Origin { who: "bob".into(), from: "here".into() }, LogIndex(index.0 - 100));
            state.audit.insert(index, Audited { index, time: Timestamp(2), node: NodeId(1), origin, what: "x".into() });
            state.audit.remove(&oldest);
            unwritten.record(&state, [index, oldest].map(ObjectKey::Audited));
            if index.0 % 50 == 49 {
                sled.write(unwritten.take(&state, v1::SnapshotHeader::default(), false)).unwrap();
            }
        }
        assert_eq!(sled.tree.range(vec![1_u8]..).count(), 3);
        assert_eq!(Sled::load(sled.db).unwrap().1.audit, state.audit);
    }

    /// sled reports a full disk without an error number.
    #[test]
    fn a_full_disk_is_not_taken_for_damage() {
        for full in [io::Error::from_raw_os_error(28), io::Error::new(ErrorKind::StorageFull, "no space")] {
            let full = sled::Error::Io(full);
            assert!(is_full(&full) && !is_damage(&full), "{full}");
        }
        assert!(!is_full(&sled::Error::Io(io::Error::from_raw_os_error(5))));
    }

    #[test]
    fn only_the_latest_damaged_one_is_kept() {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("state");
        for round in ["first", "second"] {
            fs::create_dir(&path).unwrap();
            fs::write(path.join(round), "").unwrap();
            move_aside(&path).unwrap();
        }
        let names = |path: &Path| -> Vec<_> { fs::read_dir(path).unwrap().map(|e| e.unwrap().file_name()).collect() };
        assert_eq!(names(dir.path()), ["state.bad-1"]);
        assert_eq!(names(&dir.path().join("state.bad-1")), ["second"]);
    }
}

//! The files with which the next daemon continues. They need no sync: a power cut ends the containers and the tables.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pontoon_rules::features::egress::aliases::Alias;
use pontoon_rules::features::egress::learned::{MAX_ADDRESSES, Received};
use pontoon_rules::features::egress::ports::{Bindings, Editions};
use pontoon_store::model::id::ClusterId;
use pontoon_store::model::time::Timestamp;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::error::{DaemonError, ErrorKind};
use crate::json_file::{JsonFile, Outlasts};

const PORTS: &str = "ports.json";
const ANSWERS: &str = "answers.jsonl";
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Minimum time between two renewals of the time of [`PORTS`], each of which costs a write to the disk.
const RENEWAL_PERIOD: Duration = Duration::from_secs(60);

/// A part of the answer for a name.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Record {
    Address(Received),
    Alias(Alias),
}

/// Received records by the key of their container, the oldest first.
pub(super) type Answers = BTreeMap<String, Vec<Record>>;

/// Content of the file of the ports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    cluster: String,
    /// Version of the daemon, on which the rules of the tables depend.
    #[serde(default)]
    version: String,
    pub(super) editions: Editions,
    pub(super) bindings: Bindings,
}

/// The previous daemon, which had restricted containers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Predecessor {
    /// Latest time at which that daemon is known to have watched the tables.
    pub(super) last_seen: Option<Timestamp>,
    pub(super) is_same_version: bool,
}

impl Predecessor {
    pub(super) fn read(folder: &Path) -> Option<Self> {
        let saved = Saved::parse(folder);
        let last_seen = modified(folder).and_then(|time| time.duration_since(UNIX_EPOCH).ok());

        (saved.editions != Editions::default()).then(|| Self {
            last_seen: last_seen.map(|since| Timestamp::default() + since),
            is_same_version: saved.version == VERSION,
        })
    }
}

fn modified(folder: &Path) -> Option<SystemTime> {
    fs::metadata(folder.join(PORTS)).and_then(|file| file.modified()).ok()
}

/// Renews [`Predecessor::last_seen`] for the next daemon. After a failure, the earlier time is still true.
pub(super) fn note_watching(folder: &Path) {
    if modified(folder).is_some_and(|time| time.elapsed().is_ok_and(|age| age > RENEWAL_PERIOD)) {
        let _ = File::open(folder.join(PORTS)).and_then(|file| file.set_modified(SystemTime::now()));
    }
}

impl Saved {
    fn file(folder: &Path) -> JsonFile<Self> {
        JsonFile::new(folder.join(PORTS), Outlasts::Restart)
    }

    fn parse(folder: &Path) -> Self {
        Self::file(folder).read_lenient().unwrap_or_default()
    }

    pub(super) fn read(folder: &Path, cluster: ClusterId) -> Self {
        let saved = Self::parse(folder);

        // The indexes of another cluster's log mean nothing.
        let cluster = cluster.to_string();
        let editions = if saved.cluster == cluster { saved.editions } else { Editions::default() };
        Self { cluster, version: VERSION.to_owned(), editions, bindings: saved.bindings }
    }

    pub(super) fn write(&self, folder: &Path) -> Result<(), DaemonError> {
        let written = create_folder(folder).and_then(|()| Self::file(folder).write(self));
        written.map_err(|error| failed("write to", folder, &error))
    }
}

fn create_folder(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Replaces a file at once, and returns it open at its end.
fn replace(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<File> {
    create_folder(folder)?;
    let new = folder.join(name).with_extension("new");

    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    fs::rename(new, folder.join(name))?;
    Ok(file)
}

/// Removes all files.
pub(super) fn remove(folder: &Path) -> Result<(), DaemonError> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", folder, &error)),
        _ => Ok(()),
    }
}

fn failed(action: &str, folder: &Path, error: &io::Error) -> DaemonError {
    let message = format!("cannot {action} {}, the folder of the egress filter: {error}", folder.display());
    DaemonError::new(ErrorKind::DataDir, message, "free some space on that disk, or repair the disk")
}

/// The file of the received records, with a line for each answer that had news.
#[derive(Debug)]
pub(super) struct AnswerFile {
    folder: PathBuf,
    /// `None` before the first rewrite, and after a failure.
    file: Option<File>,
    /// Number of records until the next rewrite.
    room: usize,
}

impl AnswerFile {
    pub(super) fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), file: None, room: 0 }
    }

    pub(super) fn read(folder: &Path) -> Answers {
        let bytes = fs::read(folder.join(ANSWERS)).unwrap_or_default();
        let lines = bytes.split(|byte| *byte == b'\n');

        let mut answers = Answers::new();
        for (container, received) in lines.flat_map(serde_json::from_slice::<(String, Vec<Record>)>) {
            answers.entry(container).or_default().extend(received);
        }
        answers
    }

    pub(super) fn append(&mut self, container: &str, news: &[Record]) {
        if news.is_empty() {
            return;
        }

        self.room = self.room.saturating_sub(news.len());
        self.file.take_if(|file| file.write_all(&line(container, news)).is_err());
    }

    /// Returns whether the file lacks answers, or may have more outdated answers than current ones.
    pub(super) fn needs_rewrite(&self) -> bool {
        self.file.is_none() || self.room == 0
    }

    /// Replaces the content. A failure closes no address before the daemon's restart.
    pub(super) fn rewrite(&mut self, answers: &Answers) {
        let bytes: Vec<u8> = answers.iter().flat_map(|(container, received)| line(container, received)).collect();
        let written = replace(&self.folder, ANSWERS, &bytes);

        if let (Err(error), 0) = (&written, self.room) {
            warn!(%error, "cannot save the addresses that containers have received for names");
        }
        self.file = written.ok();
        self.room = MAX_ADDRESSES + answers.values().map(Vec::len).sum::<usize>();
    }
}

fn line(container: &str, received: &[Record]) -> Vec<u8> {
    let mut line = serde_json::to_vec(&(container, received)).expect("texts and numbers have a form in JSON");
    line.push(b'\n');
    line
}

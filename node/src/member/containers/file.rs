//! The table on disk: two files, which take turns. Their space is written ahead, so a full disk stops no container.
//!
//! ```text
//! file   = generation (8 bytes), frame with the whole table, frames with changes, unused space
//! frame  = length (4 bytes), checksum (4 bytes), Frame
//! ```
//!
//! The checksum covers the generation, so the frames of a file's earlier turns count as unused space. The file with the
//! higher generation and a complete first frame has the table. All numbers are little-endian.

use std::io;
use std::mem;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pontoon_proto::v1;
use pontoon_rules::containers::single::Roles;
use pontoon_rules::containers::table::{Holding, Table};
use pontoon_rules::engine::networks::NetworkTable;
use pontoon_store::model::id::{ClusterId, NodeId};
use pontoon_store::model::report::ReportContainers;
use pontoon_store::rt::fs::{self, DirBuilder, File, FileExt, OpenOptions};
use prost::Message;

use crate::error::{DaemonError, ErrorKind};

/// Minimum size of a file, in bytes: enough for some hundred containers.
const MIN_SIZE: u64 = 256 << 10;

/// Size of a new file, as a multiple of the size of the whole table.
const SPACE_FACTOR: u64 = 4;

/// Changes of the table that take effect together.
#[derive(Clone, PartialEq, Message)]
struct Frame {
    #[prost(string, tag = "1")]
    cluster: String,
    #[prost(message, repeated, tag = "2")]
    changed: Vec<ChangedHolding>,
    /// Networks that have left the table.
    #[prost(uint64, repeated, tag = "3")]
    removed: Vec<u64>,
    /// The engine's networks.
    #[prost(message, repeated, tag = "4")]
    networks: Vec<ChangedNetwork>,
    /// [`Roles`] as JSON; empty if unchanged.
    #[prost(bytes = "vec", tag = "5")]
    roles: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct ChangedNetwork {
    #[prost(string, tag = "1")]
    key: String,
    /// [`pontoon_rules::engine::networks::NetworkRow`] as JSON; `null` if the row is gone.
    #[prost(bytes = "vec", tag = "2")]
    row: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct ChangedHolding {
    #[prost(message, required, tag = "1")]
    containers: v1::ReportContainers,
    /// [`pontoon_rules::containers::table::Stock`] as JSON; empty if unchanged.
    #[prost(bytes = "vec", tag = "2")]
    stock: Vec<u8>,
}

/// The files of a table.
#[derive(Debug)]
pub(super) struct TableFile {
    folder: PathBuf,
    cluster: ClusterId,
    node: NodeId,
    /// Generation of the file that has the table.
    generation: u64,
    /// `None`: the next write begins a generation. No frame ever follows a frame that may be incomplete.
    open: Option<OpenFile>,
    /// The latest rows of the engine's networks. Each generation begins with them.
    networks: Arc<NetworkTable>,
    /// The roles on disk. `None`: an earlier release has written the table.
    roles: Option<Arc<Roles>>,
}

/// The file of the current generation.
#[derive(Debug)]
struct OpenFile {
    file: File,
    /// Offset of the next frame.
    used: u64,
    /// Size with the unused space, in bytes.
    size: u64,
}

/// Content of a file.
struct FileContent<'a> {
    generation: u64,
    /// The complete frames, still encoded.
    frames: Vec<&'a [u8]>,
}

impl TableFile {
    pub(super) fn new(folder: &Path, cluster: ClusterId, node: NodeId) -> Self {
        Self {
            folder: folder.to_owned(),
            cluster,
            node,
            generation: 0,
            open: None,
            networks: Arc::default(),
            roles: None,
        }
    }

    pub(super) fn roles(&self) -> Option<&Roles> {
        self.roles.as_deref()
    }

    pub(super) fn networks(&self) -> Arc<NetworkTable> {
        self.networks.clone()
    }

    /// Returns the table; `None` if a file is missing, or if neither file has a table.
    pub(super) fn read(&mut self) -> io::Result<Option<Table>> {
        // The missing file may have been the newer one.
        if !fs::exists(self.path(0))? || !fs::exists(self.path(1))? {
            self.remove()?;
            return Ok(None);
        }

        let files = [fs::read(self.path(0))?, fs::read(self.path(1))?];
        let newest = files.iter().filter_map(|bytes| parse(bytes)).max_by_key(|content| content.generation);
        let Some(newest) = newest else {
            self.remove()?;
            return Ok(None);
        };
        self.generation = newest.generation;

        // A killed daemon may not have synced this file, and the next write replaces the other one.
        File::open(self.path(self.generation))?.sync_all()?;

        let mut table = Table::default();
        for frame in newest.frames {
            self.replay(&mut table, Frame::decode(frame)?)?;
        }
        Ok(Some(table))
    }

    /// Applies the changes of a frame to a table.
    fn replay(&mut self, table: &mut Table, frame: Frame) -> io::Result<()> {
        // The engine's next list replaces a row that cannot be read.
        for ChangedNetwork { key, row } in frame.networks {
            Arc::make_mut(&mut self.networks).apply(key, serde_json::from_slice(&row).unwrap_or_default());
        }

        if !frame.roles.is_empty() {
            self.roles = Some(serde_json::from_slice::<Roles>(&frame.roles)?.into());
        }

        table.holdings.retain(|network, _| !frame.removed.contains(&network.0));

        for changed in frame.changed {
            let containers = ReportContainers::try_from(changed.containers).map_err(io::Error::other)?;
            let holding = Arc::make_mut(table.holdings.entry(containers.network).or_default());
            holding.apply(containers);
            if !changed.stock.is_empty() {
                holding.stock = serde_json::from_slice(&changed.stock)?;
            }

            // After `pontoon recover`, the indexes of the old log mean nothing.
            if frame.cluster != self.cluster.to_string() {
                holding.stock.index = 0;
            }
        }
        Ok(())
    }

    /// Writes a table with its roles, and syncs both. `old`: the table on disk. Returns whether the tables differ on disk.
    pub(super) fn write(&mut self, old: Option<&Table>, new: &Table, roles: &Arc<Roles>) -> io::Result<bool> {
        let old_roles = self.roles.replace(roles.clone());

        let written = self.write_changes(old, new, old_roles != self.roles);
        if written.is_err() {
            self.roles = old_roles;
        }
        written
    }

    fn write_changes(&mut self, old: Option<&Table>, new: &Table, has_new_roles: bool) -> io::Result<bool> {
        let Some(old) = old else { return self.begin_generation(new).map(|()| true) };

        let roles = if has_new_roles { self.encoded_roles()? } else { Vec::new() };
        let changes = Frame { roles, ..self.changes(old, new)? };
        let has_new_table = !changes.changed.is_empty() || !changes.removed.is_empty();

        if has_new_table || has_new_roles {
            self.append(&changes, new)?;
        }
        Ok(has_new_table)
    }

    fn encoded_roles(&self) -> io::Result<Vec<u8>> {
        Ok(self.roles().map(serde_json::to_vec).transpose()?.unwrap_or_default())
    }

    /// Writes the rows of the engine's networks and syncs them. Without a table, they wait for its first write.
    pub(super) fn write_networks(&mut self, table: Option<&Table>, new: Arc<NetworkTable>) -> io::Result<()> {
        let old = mem::replace(&mut self.networks, new);
        let networks = self.changed_networks(&old)?;
        let Some(table) = table.filter(|_| !networks.is_empty()) else { return Ok(()) };

        self.append(&Frame { cluster: self.cluster.to_string(), networks, ..Frame::default() }, table)
    }

    /// Writes a frame without changes, to find out whether the disk takes a frame.
    pub(super) fn probe(&mut self, table: &Table) -> io::Result<()> {
        self.append(&Frame { cluster: self.cluster.to_string(), ..Frame::default() }, table)
    }

    /// Adds a frame, or begins a generation if the frame does not fit. `table` has the changes of the frame.
    fn append(&mut self, frame: &Frame, table: &Table) -> io::Result<()> {
        let bytes = encode_frame(self.generation, frame);
        let fits = |open: &OpenFile| open.used + bytes.len() as u64 <= open.size;

        // After a failed write, `self.open` stays empty.
        let Some(open) = self.open.take().filter(fits) else { return self.begin_generation(table) };
        if !self.is_in_place(&open)? {
            return self.begin_generation(table);
        }

        open.file.write_all_at(&bytes, open.used)?;
        open.file.sync_data()?;

        self.open = Some(OpenFile { used: open.used + bytes.len() as u64, ..open });
        Ok(())
    }

    /// Returns whether [`Self::read`] would find a frame in the open file. Somebody may have deleted or replaced the files.
    fn is_in_place(&self, open: &OpenFile) -> io::Result<bool> {
        Ok(fs::is_at(&open.file, &self.path(self.generation))? && fs::exists(self.path(self.generation + 1))?)
    }

    /// Writes the whole table to the other file. The present file stays valid until the new first frame is complete.
    fn begin_generation(&mut self, table: &Table) -> io::Result<()> {
        let generation = self.generation + 1;
        let networks = self.changed_networks(&NetworkTable::default())?;
        let whole = Frame { networks, roles: self.encoded_roles()?, ..self.changes(&Table::default(), table)? };
        let first_frame = encode_frame(generation, &whole);
        let bytes = [&generation.to_le_bytes()[..], &first_frame].concat();
        let used = bytes.len() as u64;

        // Both files must exist, or `read` finds no table.
        DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        self.allocate(self.generation, used)?;
        let file = self.allocate(generation, used)?;
        let size = file.metadata()?.len().max(used);

        // After a damaged first frame, a generation comes twice. The zeros end the frames of its first turn. They come
        // first, because they can fail on a full disk, and a restart would then find the frame of a failed write.
        file.write_all_at(&vec![0; (size - used) as usize], used)?;
        file.write_all_at(&bytes, 0)?;
        file.sync_all()?;

        // The files and their folder may be new, so the folder and its parent need a sync too.
        for folder in self.folder.ancestors().take(2) {
            File::open(folder)?.sync_all()?;
        }

        self.generation = generation;
        self.open = Some(OpenFile { file, used, size });
        Ok(())
    }

    /// Opens the file of a generation, and grows the file to [`SPACE_FACTOR`] times the `used` bytes.
    fn allocate(&self, generation: u64, used: u64) -> io::Result<File> {
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(self.path(generation))?;
        let size = file.metadata()?.len();
        let missing = MIN_SIZE.max(SPACE_FACTOR * used).saturating_sub(size);

        // On a full disk, the present space may be enough.
        let _ = file.write_all_at(&vec![0; missing as usize], size);
        Ok(file)
    }

    /// Returns the frame that turns `old` into `new`.
    fn changes(&self, old: &Table, new: &Table) -> io::Result<Frame> {
        let removed = old.holdings.keys().filter(|id| !new.holdings.contains_key(id)).map(|id| id.0).collect();
        let empty = Arc::<Holding>::default();
        let mut changed = Vec::new();

        for (network, holding) in new.holdings.iter().filter(|(id, holding)| old.holdings.get(id) != Some(holding)) {
            let before = old.holdings.get(network).unwrap_or(&empty);
            let containers = holding.changes_since(before, *network, self.node);
            let stock = if holding.stock == before.stock { Vec::new() } else { serde_json::to_vec(&holding.stock)? };

            // An empty report also ends the takeovers and the declaration.
            let may_end = !before.takeovers().is_empty() || !before.declaration().is_empty();
            if !containers.is_empty() || !stock.is_empty() || may_end {
                changed.push(ChangedHolding { containers: (&containers).into(), stock });
            }
        }
        Ok(Frame { cluster: self.cluster.to_string(), changed, removed, ..Frame::default() })
    }

    fn changed_networks(&self, old: &NetworkTable) -> io::Result<Vec<ChangedNetwork>> {
        let mut changed = Vec::new();
        for (key, row) in self.networks.changes_since(old) {
            changed.push(ChangedNetwork { key: key.to_owned(), row: serde_json::to_vec(&row)? });
        }
        Ok(changed)
    }

    fn remove(&self) -> io::Result<()> {
        if fs::exists(&self.folder)? { fs::remove_dir_all(&self.folder) } else { Ok(()) }
    }

    pub(super) fn error(&self, verb: &str, error: &io::Error) -> DaemonError {
        let message = format!("cannot {verb} the table of containers in {}: {error}", self.folder.display());
        DaemonError::new(ErrorKind::DataDir, message, "check that the disk works and has free space")
    }

    fn path(&self, generation: u64) -> PathBuf {
        self.folder.join(if generation.is_multiple_of(2) { "even" } else { "odd" })
    }
}

fn checksum(generation: u64, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&generation.to_le_bytes()), bytes)
}

/// Returns a frame behind its length and its checksum.
fn encode_frame(generation: u64, frame: &Frame) -> Vec<u8> {
    let bytes = frame.encode_to_vec();
    let length = (bytes.len() as u32).to_le_bytes();
    let sum = checksum(generation, &bytes).to_le_bytes();
    [&length[..], &sum, &bytes].concat()
}

/// Returns the generation of a file, and its complete frames; `None` without any.
fn parse(file: &[u8]) -> Option<FileContent<'_>> {
    let (generation, mut rest) = file.split_first_chunk()?;
    let generation = u64::from_le_bytes(*generation);

    let mut frames = Vec::new();
    while let Some((frame, after_frame)) = split_frame(generation, rest) {
        frames.push(frame);
        rest = after_frame;
    }
    (!frames.is_empty()).then_some(FileContent { generation, frames })
}

/// Returns the first frame and the bytes behind it; `None` at unused space or at an incomplete frame.
fn split_frame(generation: u64, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (sum, rest) = rest.split_first_chunk()?;
    let (frame, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;

    let is_valid = !frame.is_empty() && checksum(generation, frame) == u32::from_le_bytes(*sum);
    is_valid.then_some((frame, rest))
}

#[cfg(test)]
mod tests {
    use pontoon_rules::engine::networks::{NetworkContext, NetworkEvent, PoolSource};
    use pontoon_store::model::report::Row;

    use super::*;

    fn files(folder: &tempfile::TempDir) -> TableFile {
        TableFile::new(&folder.path().join("table"), "1".repeat(32).parse().unwrap(), NodeId(2))
    }

    /// Returns a table with one large row, which differs for each version.
    fn table(version: u64) -> Table {
        let mut endpoint = pontoon_rules::fixtures::small_state().endpoints.pop_first().unwrap().1;
        endpoint.id.0 = version + 1;
        endpoint.aliases = vec!["x".repeat(20_000)];

        let network = endpoint.network;
        let rows = vec![Row::of(endpoint)];
        let mut holding = Holding::default();
        holding.apply(ReportContainers { rows, ..ReportContainers::empty(network, NodeId(2), version) });
        holding.stock.index = version + 7;
        Table { holdings: [(network, Arc::new(holding))].into(), losses: Vec::new() }
    }

    #[test]
    fn each_write_is_read_again_and_the_files_do_not_grow() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = files(&folder);
        assert_eq!(file.read().unwrap(), None);
        file.write(None, &table(0), &Arc::default()).unwrap();

        for version in 1..40 {
            file.write(Some(&table(version - 1)), &table(version), &Arc::default()).unwrap();
            assert_eq!(files(&folder).read().unwrap(), Some(table(version)));
        }
        assert!(file.generation > 2);
        assert_eq!([0, 1].map(|turn| fs::metadata(file.path(turn)).unwrap().len()), [MIN_SIZE; 2]);

        file.write(Some(&table(39)), &Table::default(), &Arc::default()).unwrap();
        assert_eq!(files(&folder).read().unwrap(), Some(Table::default()));
    }

    #[test]
    fn a_write_creates_deleted_files_again() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = files(&folder);
        file.write(None, &table(0), &Arc::default()).unwrap();

        fs::remove_dir_all(&file.folder).unwrap();
        file.write(Some(&table(0)), &table(1), &Arc::default()).unwrap();
        assert_eq!(files(&folder).read().unwrap(), Some(table(1)));

        fs::remove_file(file.path(file.generation + 1)).unwrap();
        file.write(Some(&table(1)), &table(2), &Arc::default()).unwrap();
        assert_eq!(files(&folder).read().unwrap(), Some(table(2)));
    }

    #[test]
    fn the_rows_of_networks_wait_for_the_table_and_outlast_its_generations() {
        let with_pools = |subnets: &[&str]| {
            let view = &pontoon_rules::fixtures::small_state();
            let context = NetworkContext { view, me: NodeId(2), now: view.clock };
            let mut networks = NetworkTable::default();
            for subnet in subnets {
                networks.step(context, NetworkEvent::Offered(subnet.parse().unwrap(), PoolSource::Chosen));
            }
            Arc::new(networks)
        };
        let folder = tempfile::tempdir().unwrap();
        let on_disk = || {
            let mut file = files(&folder);
            file.read().unwrap();
            file.networks()
        };

        let mut file = files(&folder);
        file.write_networks(None, with_pools(&["10.1.0.0/24"])).unwrap();
        file.write(None, &table(0), &Arc::default()).unwrap();
        assert_eq!(on_disk(), with_pools(&["10.1.0.0/24"]));

        file.write_networks(Some(&table(0)), with_pools(&["10.2.0.0/24"])).unwrap();
        for version in 1..20 {
            assert_eq!(on_disk(), with_pools(&["10.2.0.0/24"]));
            file.write(Some(&table(version - 1)), &table(version), &Arc::default()).unwrap();
        }
        assert!(file.generation > 1);
    }

    #[test]
    fn an_incomplete_write_leaves_the_table_before_it() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = files(&folder);
        file.write(None, &table(0), &Arc::default()).unwrap();

        // The first write appends a frame, and the second write begins a generation.
        for version in [1, 2] {
            file.write(Some(&table(0)), &table(version), &Arc::default()).unwrap();
            let open = file.open.unwrap();
            open.file.write_all_at(&[0; 100], open.used - 100).unwrap();

            file = files(&folder);
            assert_eq!(file.read().unwrap(), Some(table(0)));
        }
    }

    #[test]
    fn the_roles_outlast_the_generations_and_a_failed_write_changes_none() {
        let roles = |boot: &str| {
            let mut roles = Roles::default();
            roles.start_in(boot);
            Arc::new(roles)
        };
        let folder = tempfile::tempdir().unwrap();
        let on_disk = || {
            let mut file = files(&folder);
            file.read().unwrap();
            file.roles
        };

        let mut file = files(&folder);
        file.write(None, &table(0), &roles("first")).unwrap();
        assert!(!file.write(Some(&table(0)), &table(0), &roles("second")).unwrap());
        assert_eq!(on_disk(), Some(roles("second")));

        let read_only = File::open(file.path(file.generation)).unwrap();
        file.open.as_mut().unwrap().file = read_only;
        let error = file.write(Some(&table(0)), &table(0), &roles("third")).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EBADF));

        file.begin_generation(&table(0)).unwrap();
        assert_eq!(on_disk(), Some(roles("second")));
    }

    #[test]
    fn the_older_file_alone_is_no_table() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = files(&folder);
        file.write(None, &table(0), &Arc::default()).unwrap();
        file.write(None, &table(1), &Arc::default()).unwrap();

        fs::remove_file(file.path(file.generation)).unwrap();
        assert_eq!(files(&folder).read().unwrap(), None);
    }
}

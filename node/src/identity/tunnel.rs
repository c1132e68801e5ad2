//! Private keys of the tunnels. Each file has the 32 bytes of a key, and the public key as its name.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use hex::FromHex;
use pontoon_store::model::encryption::TunnelKey;
use pontoon_store::model::id::ClusterId;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::write_durably;
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

use super::{DataDirError, TUNNEL, io_error, modes, remove_if_there};

/// Length of a private X25519 key, in bytes.
const KEY_BYTES: usize = 32;

/// The folder `tunnel` in a data folder.
#[derive(Debug, Clone)]
pub struct TunnelFolder(PathBuf);

/// Returns the public half of a private key. `None`: the length is wrong.
fn public_half(private: &[u8]) -> Option<TunnelKey> {
    let private = StaticSecret::from(<[u8; KEY_BYTES]>::try_from(private).ok()?);
    Some(TunnelKey(PublicKey::from(&private).to_bytes()))
}

/// Derives the private key of an inner device. The key needs no file, and changes with each rotation.
fn derive_inner(outer_private: &[u8]) -> Zeroizing<Vec<u8>> {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, outer_private), b"pontoon inner tunnel");
    Zeroizing::new(tag.as_ref().to_vec())
}

impl TunnelFolder {
    /// Returns the folder of a data folder. The first write creates the folder.
    pub fn of(data_dir: &Path) -> Self {
        Self(data_dir.join(TUNNEL))
    }

    fn key_path(&self, key: TunnelKey) -> PathBuf {
        self.0.join(hex::encode(key.0))
    }

    fn write(&self, path: &Path, content: &[u8]) -> Result<(), DataDirError> {
        modes::make(&self.0)?;
        // A new folder survives a power cut only after a sync of its parent.
        File::open(self.0.join("..")).and_then(|parent| parent.sync_all()).map_err(io_error("sync", &self.0))?;
        write_durably(path, content).map_err(io_error("write", path))
    }

    /// Returns the public halves of all keys.
    pub(crate) fn keys(&self) -> Result<BTreeSet<TunnelKey>, DataDirError> {
        let entries = match fs::read_dir(&self.0).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(io_error("list", &self.0))?,
        };

        // The records of confirmed steps are in the same folder, and their names are not hexadecimal.
        let key = |entry: fs::DirEntry| FromHex::from_hex(entry.file_name().as_encoded_bytes()).ok().map(TunnelKey);
        Ok(entries.into_iter().filter_map(key).collect())
    }

    /// Creates a key durably, and returns the public half.
    ///
    /// # Errors
    ///
    /// The key cannot be written.
    pub fn create(&self) -> Result<TunnelKey, DataDirError> {
        let mut private = Zeroizing::new(vec![0; KEY_BYTES]);
        let filled = SystemRandom::new().fill(&mut private).map_err(|_| io::Error::other("no random numbers"));
        filled.map_err(io_error("create a key in", &self.0))?;

        let key = public_half(&private).expect("the key has 32 bytes");
        self.write(&self.key_path(key), &private)?;
        Ok(key)
    }

    /// Returns the private half of a key, 32 bytes.
    pub(crate) fn private(&self, key: TunnelKey) -> Result<Zeroizing<Vec<u8>>, DataDirError> {
        let path = self.key_path(key);
        let private = Zeroizing::new(fs::read(&path).map_err(io_error("read", &path))?);
        if public_half(&private) == Some(key) {
            return Ok(private);
        }
        Err(io_error("read", &path)(io::Error::other("the key is damaged; remove the file to get a new key")))
    }

    /// Returns the public key of the inner device that belongs to a key.
    pub(crate) fn inner_key(&self, outer: TunnelKey) -> Result<TunnelKey, DataDirError> {
        Ok(public_half(&derive_inner(&self.private(outer)?)).expect("SHA-256 has 32 bytes"))
    }

    /// Returns the private half of an inner device's key, 32 bytes.
    pub(crate) fn inner_private(&self, inner: TunnelKey) -> Result<Zeroizing<Vec<u8>>, DataDirError> {
        let mut derived = self.keys()?.into_iter().filter_map(|outer| Some(derive_inner(&self.private(outer).ok()?)));
        let found = derived.find(|private| public_half(private) == Some(inner));
        found.ok_or_else(|| io_error("find a key in", &self.0)(io::ErrorKind::NotFound.into()))
    }

    /// Deletes a key.
    pub(crate) fn delete(&self, key: TunnelKey) -> Result<(), DataDirError> {
        remove_if_there(&self.key_path(key))
    }

    fn confirmed_path(&self, cluster: ClusterId) -> PathBuf {
        self.0.join(format!("confirmed-{cluster}"))
    }

    /// Returns the start of the latest step that this node has confirmed. After a crash, the replica can be older. The
    /// kernel must not follow such a replica, which could bring a plain device back.
    pub(crate) fn confirmed(&self, cluster: ClusterId) -> LogIndex {
        let text = fs::read_to_string(self.confirmed_path(cluster)).unwrap_or_default();
        LogIndex(text.parse().unwrap_or_default())
    }

    /// Records durably that this node is about to confirm a step.
    pub(crate) fn confirm(&self, cluster: ClusterId, since: LogIndex) -> Result<(), DataDirError> {
        let latest = since.max(self.confirmed(cluster));
        self.write(&self.confirmed_path(cluster), latest.to_string().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_key_is_private_checked_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let folder = TunnelFolder::of(dir.path());
        assert_eq!(folder.keys().unwrap(), [].into());
        let (first, second) = (folder.create().unwrap(), folder.create().unwrap());
        assert_eq!(fs::metadata(folder.key_path(first)).unwrap().mode() & 0o777, 0o600);
        fs::write(folder.key_path(first), folder.private(second).unwrap()).unwrap();
        assert!(folder.private(first).unwrap_err().to_string().contains("damaged"));
        folder.delete(first).unwrap();
        assert_eq!(folder.keys().unwrap(), [second].into());
    }

    #[test]
    fn the_confirmed_index_never_falls_and_belongs_to_one_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let folder = TunnelFolder::of(dir.path());
        [9, 7].into_iter().for_each(|index| folder.confirm(ClusterId(1), LogIndex(index)).unwrap());
        assert_eq!([1, 2].map(|id| folder.confirmed(ClusterId(id)).0), [9, 0]);
        assert_eq!(folder.keys().unwrap(), [].into());
    }
}

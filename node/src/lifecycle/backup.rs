//! Backup file with the cluster's state: `PTNBKUP1`, a `Backup` (store.proto), and the SHA-256 of both.

use pontoon_proto::v1;
use pontoon_store::codec::{decode_snapshot, encode_snapshot};
use pontoon_store::model::state::State;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::error::{DaemonError, ErrorKind};

/// Start of each file. The last character is the version of the file structure.
const MAGIC: &[u8; 8] = b"PTNBKUP1";
/// Format version of the `Backup` message.
const FORMAT: u32 = 1;
/// Length of the checksum, in bytes.
const CHECKSUM: usize = 32;
/// Maximum size of an accepted file, in bytes. Some hundred times the size for a cluster with 1,000 nodes and 100,000
/// container addresses.
pub(crate) const MAX_BYTES: usize = 1 << 30;
/// Advice for a file with a correct checksum that this version cannot decode.
const NEWER_HINT: &str = "restore the backup with the pontoond version that wrote it, or a later version";

/// Returns the content of a backup file. Without keys and tokens, the file is readable but gives no access to the
/// cluster.
pub(crate) fn write(state: &State) -> Vec<u8> {
    let mut state = state.clone();
    state.sealed_key.clear();
    state.tokens.clear();
    state.sessions.clear();

    let version = env!("CARGO_PKG_VERSION").to_owned();
    let backup = v1::Backup { format: FORMAT, version, snapshot: encode_snapshot(&state) };
    let mut file = MAGIC.to_vec();
    file.extend(backup.encode_to_vec());

    let checksum = Sha256::digest(&file);
    file.extend(checksum);
    file
}

/// Returns the state from a backup file.
///
/// # Errors
///
/// When the file is no backup, is damaged, or was written by a later version.
pub(crate) fn read(file: &[u8]) -> Result<State, DaemonError> {
    let backup = decode(file)?;

    match decode_snapshot(&backup.snapshot) {
        Ok(state) if state.cluster.is_some() => Ok(state),
        Ok(_) => Err(invalid("the backup contains no cluster", "use another backup")),
        Err(error) => {
            Err(invalid(format!("cannot decode the backup of version {}: {error}", backup.version), NEWER_HINT))
        }
    }
}

/// Returns the message in a backup file, after a check of the file's start, checksum and format.
fn decode(file: &[u8]) -> Result<v1::Backup, DaemonError> {
    let Some(rest) = file.strip_prefix(MAGIC.as_slice()) else {
        return Err(invalid("the file is no backup", "use a file that pontoon backup has written"));
    };

    let parts = file.split_last_chunk::<CHECKSUM>();
    if parts.is_none_or(|(content, checksum)| Sha256::digest(content).as_slice() != checksum) {
        let message =
            format!("the backup is damaged or cut off: the checksum of its {} bytes does not match", file.len());
        return Err(invalid(message, "use another copy of the backup"));
    }

    let encoded = rest.get(..rest.len() - CHECKSUM).unwrap_or_default();
    let backup = v1::Backup::decode(encoded)
        .map_err(|error| invalid(format!("cannot decode the backup: {error}"), NEWER_HINT))?;
    if backup.format != FORMAT {
        let message = format!(
            "the backup has format {} (version {}), but this pontoond supports only format {FORMAT}",
            backup.format, backup.version
        );
        return Err(invalid(message, NEWER_HINT));
    }
    Ok(backup)
}

fn invalid(message: impl Into<String>, hint: &str) -> DaemonError {
    DaemonError::new(ErrorKind::InvalidBackup, message, hint)
}

#[cfg(test)]
mod tests {
    use pontoon_store::model::apply::{FirstNode, Refounding};
    use pontoon_store::model::fixtures::admission;
    use pontoon_store::model::id::ClusterId;
    use pontoon_store::model::time::Timestamp;

    use super::*;
    use pontoon_rules::fixtures::small_state;

    #[test]
    fn a_file_has_everything_but_secrets() {
        let mut state = small_state();
        state.sealed_key = b"the key of the authority".to_vec();
        let file = write(&state);
        assert!(!file.windows(8).any(|bytes| bytes == b"the key "));
        state.sealed_key.clear();
        state.sessions.clear();
        assert_eq!(read(&file).unwrap(), state);
    }

    /// The checksum is correct, as after a fault of the writer.
    #[test]
    fn fuzz_backup() {
        let file = write(&small_state());
        pontoon_fuzz::run(&[file[..file.len() - CHECKSUM].to_vec()], |bytes| {
            let Ok(state) = read(&[bytes, &Sha256::digest(bytes)].concat()) else { return };
            let (cluster, first, now) = (ClusterId(9), FirstNode::Enters(admission(9).into()), Timestamp(1 << 40));
            drop(state.refound(Refounding {
                cluster,
                authority: vec![1],
                sealed_key: vec![2],
                first,
                request: None,
                now,
            }));
        });
    }

    #[test]
    fn a_damaged_backup_is_refused() {
        let file = write(&small_state());
        let refused = |file: &[u8]| {
            let error = read(file).unwrap_err();
            assert_eq!(error.kind, ErrorKind::InvalidBackup);
            assert!(!error.hint.is_empty());
            error.message
        };
        for at in 0..file.len() {
            let mut wrong = file.clone();
            wrong[at] ^= 1;
            let message = refused(&wrong);
            assert!(message.contains(if at < MAGIC.len() { "is no backup" } else { "damaged" }), "{at}: {message}");
        }
        assert!(refused(&file[..file.len() / 2]).contains("cut off"));
        assert!(refused(b"").contains("no backup"));
        let newer = v1::Backup { format: 2, version: "9.0".into(), snapshot: Vec::new() };
        let mut newer = [MAGIC.as_slice(), &newer.encode_to_vec()].concat();
        newer.extend(Sha256::digest(&newer));
        assert!(refused(&newer).contains("format 2 (version 9.0)"));
    }
}

//! The labels that a container of containerd has from its image. After a new pull, containerd no longer knows that
//! image. A file therefore keeps the labels from the first start on; a row would end at each stop.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use pontoon_store::model::object::Labels;
use prost::Message;
use sha2::{Digest, Sha256};
use tonic::Status;
use tracing::warn;

use super::containerd::{Container, Namespace};
use super::limited;

/// Returns the labels from the container's file in a folder, or else from its image. `id` is CNI's.
pub(super) async fn labels(
    folder: PathBuf,
    id: &str,
    namespace: &Namespace,
    container: &Container,
) -> Result<Labels, Status> {
    let path = path_of(&folder, id, container);
    if let Some((_, labels)) = read(&path) {
        return Ok(labels);
    }

    let labels = limited(namespace.inherited_labels(container)).await?;
    if let Err(error) = write(&folder, &path, id, &labels) {
        warn!(container = id, %error, "cannot save the labels of a container's image");
    }

    // After a failure, the next new container tries again.
    tokio::spawn(limited(remove_unneeded(folder)));
    Ok(labels)
}

/// A new container can have the id of a removed one.
fn path_of(folder: &Path, id: &str, container: &Container) -> PathBuf {
    folder.join(hex::encode(Sha256::digest([id.as_bytes(), &container.created_at.encode_to_vec()].concat())))
}

fn read(path: &Path) -> Option<(String, Labels)> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn write(folder: &Path, path: &Path, id: &str, labels: &Labels) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    fs::write(path, serde_json::to_vec(&(id, labels))?)
}

/// Removes the files of the containers that containerd no longer has.
async fn remove_unneeded(folder: PathBuf) -> Result<(), Status> {
    let Some(channel) = Namespace::connect().await else { return Ok(()) };

    for path in fs::read_dir(&folder)?.flatten().map(|file| file.path()) {
        let Some((id, _)) = read(&path) else { continue };
        let found = Namespace::find_at(&channel, &id).await?;

        if found.is_none_or(|(_, container)| path_of(&folder, &id, &container) != path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

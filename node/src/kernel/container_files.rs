//! Reads files of a container as its own programs find them. The container controls each name and each file.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsRawFd;
use std::path::Path;

use nix::fcntl::{OFlag, openat, readlinkat};
use nix::sys::stat::Mode;
use pontoon_store::model::object::Sandbox;

use super::netns;

/// Maximum size of a file, in bytes.
const MAX_BYTES: u64 = 1 << 20;
/// Maximum number of names on the way to a file, with those in links.
const MAX_STEPS: usize = 64;

/// The root folder of a container.
pub(crate) struct ContainerRoot(File);

impl ContainerRoot {
    /// Opens the root of a process, which must be in the container's network namespace.
    pub(crate) fn open(pid: u32, sandbox: &Sandbox) -> io::Result<Self> {
        let root = File::open(format!("/proc/{pid}/root"))?;
        let is_inside = netns::is_at(&File::open(format!("/proc/{pid}/ns/net"))?, Path::new(&sandbox.netns));

        if is_inside { Ok(Self(root)) } else { Err(io::Error::other("pontoond does not see the container's process")) }
    }

    /// Reads a regular file. A missing file is empty, as for a resolver.
    pub(crate) fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        let found = match self.find(Path::new(path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            found => found?,
        };
        let metadata = found.metadata()?;
        if !metadata.is_file() || metadata.len() > MAX_BYTES {
            return Err(io::Error::other(format!("{path} is no regular file of at most 1 MiB")));
        }

        // The files of /proc have the size 0, so a link to one of them reads nothing.
        let mut content = Vec::new();
        if metadata.len() > 0 {
            // A descriptor with O_PATH cannot be read. /proc opens the same file again, without another lookup.
            let file = File::open(format!("/proc/self/fd/{}", found.as_raw_fd()))?;
            file.take(metadata.len()).read_to_end(&mut content)?;
        }
        Ok(content)
    }

    /// Follows a path without leaving the root, and opens nothing for reading. The kernel could do this with `openat2`,
    /// which `RestrictSUIDSGID` in the daemon's unit forbids.
    fn find(&self, path: &Path) -> io::Result<File> {
        // Two stacks: the names that remain, with the next name on top, and the files from the root to here.
        let mut ahead: Vec<OsString> = path.iter().rev().map(OsString::from).collect();
        let mut behind = Vec::<File>::new();

        for _ in 0..MAX_STEPS {
            let Some(name) = ahead.pop() else { return behind.pop().ok_or(ErrorKind::IsADirectory.into()) };

            match name.to_str() {
                Some("/") => behind.clear(),
                Some("..") => drop(behind.pop()),
                Some(".") => {}
                _ => {
                    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
                    let next = File::from(openat(behind.last().unwrap_or(&self.0), &*name, flags, Mode::empty())?);
                    if next.metadata()?.is_symlink() {
                        ahead.extend(Path::new(&readlinkat(&next, "")?).iter().rev().map(OsString::from));
                    } else {
                        behind.push(next);
                    }
                }
            }
        }
        Err(io::Error::other(format!("{} has too many links", path.display())))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_link_stays_inside_the_root_and_only_small_regular_files_are_read() {
        let host = tempfile::tempdir().unwrap();
        let inside = host.path().join("root");
        fs::create_dir(&inside).unwrap();
        fs::write(host.path().join("file"), "of the host").unwrap();
        fs::write(inside.join("file"), "own").unwrap();
        let root = ContainerRoot(File::open(&inside).unwrap());

        let outside = host.path().join("file");
        for (name, target, content) in
            [("a", "/file", "own"), ("b", "../file", "own"), ("c", outside.to_str().unwrap(), "")]
        {
            symlink(target, inside.join(name)).unwrap();
            assert_eq!(root.read(name).unwrap(), content.as_bytes(), "{target}");
        }

        symlink("loop", inside.join("loop")).unwrap();
        nix::unistd::mkfifo(&inside.join("pipe"), Mode::S_IRWXU).unwrap();
        File::create(inside.join("large")).unwrap().set_len(MAX_BYTES + 1).unwrap();
        for (name, reason) in [("loop", "too many links"), ("pipe", "no regular file"), ("large", "at most 1 MiB")] {
            assert!(root.read(name).unwrap_err().to_string().contains(reason), "{name}");
        }
    }
}

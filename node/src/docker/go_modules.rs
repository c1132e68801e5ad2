//! The modules that a Go program was built with: `go version -m`.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Start of a 64-bit ELF file in little-endian order.
const ELF_MAGIC: &[u8] = b"\x7fELF\x02\x01";
/// Length of the header of such a file, and of the header of each section, in bytes (elf(5)).
const HEADER_BYTES: usize = 64;
/// Start of the section with the list of modules (Go: `debug/buildinfo`).
const LIST_MAGIC: &[u8; 14] = b"\xff Go buildinf:";
/// Maximum length of that section, in bytes. A module takes about 100.
const MAX_LIST_BYTES: u64 = 1 << 20;

/// Returns whether a program can contain a Go module. True also for a file that does not tell. Blocks.
pub(super) fn may_contain(program: &Path, module: &str) -> bool {
    let list = File::open(program).and_then(|file| list(&file));
    list.ok().is_none_or(|list| memchr::memmem::find(&list, module.as_bytes()).is_some())
}

/// Returns the section with the list of modules. Empty for a program in another language.
fn list(file: &File) -> io::Result<Vec<u8>> {
    let header: [u8; HEADER_BYTES] = read(file, 0)?;
    let table = number(&header[0x28..0x30]);
    let sections = number(&header[0x3c..0x3e]);

    // A packed program has no sections.
    if !header.starts_with(ELF_MAGIC) || sections == 0 {
        return Err(io::ErrorKind::InvalidData.into());
    }

    for index in 0..sections {
        let section: [u8; HEADER_BYTES] = read(file, table.saturating_add(index * HEADER_BYTES as u64))?;
        let offset = number(&section[0x18..0x20]);
        let length = number(&section[0x20..0x28]);

        // An empty section can have the offset of the next one.
        if length > 0 && read(file, offset).is_ok_and(|start| start == *LIST_MAGIC) {
            let mut list = vec![0; length.min(MAX_LIST_BYTES) as usize];
            return file.read_exact_at(&mut list, offset).map(|()| list);
        }
    }
    Ok(Vec::new())
}

fn read<const N: usize>(file: &File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
}

/// Decodes a number in little-endian order.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MODULE: &str = "example.org/module";

    /// Returns a program whose only section has a list of modules.
    fn program(modules: &str) -> Vec<u8> {
        let list = [LIST_MAGIC, modules.as_bytes()].concat();
        let mut headers = vec![0; 2 * HEADER_BYTES];

        headers[..ELF_MAGIC.len()].copy_from_slice(ELF_MAGIC);
        for (place, value) in [(0x28, 64), (0x3c, 1), (64 + 0x18, 128), (64 + 0x20, list.len())] {
            headers[place] = u8::try_from(value).unwrap();
        }
        [headers, list].concat()
    }

    fn may_have_module(bytes: &[u8]) -> bool {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        may_contain(file.path(), MODULE)
    }

    #[test]
    fn only_a_readable_program_rules_a_module_out() {
        assert!(may_have_module(&program("dep example.org/module/v2")));
        assert!(!may_have_module(&program("dep example.org/other")));
        assert!(may_have_module(b"#!/bin/sh"));
        assert!(!may_contain(Path::new("/proc/self/exe"), MODULE));
    }

    #[test]
    fn no_damaged_header_causes_a_panic() {
        for place in 0..2 * HEADER_BYTES {
            let mut damaged = program(MODULE);
            damaged[place..place + 8].fill(0xff);
            may_have_module(&damaged);
            may_have_module(&damaged[..place]);
        }
    }
}

//! Loader of the BPF programs in `node/bpf`.

use std::sync::LazyLock;

use aya::{Ebpf, EbpfError, EbpfLoader};
use parking_lot::Mutex;

/// Flag for a write to a map: creates the element, or replaces the element's value (linux/bpf.h).
pub(super) const BPF_ANY: u64 = 0;

/// Shared loader. A new loader would read the kernel's type information (BTF), which takes about 7 ms. Our programs do
/// not need BTF.
static LOADER: LazyLock<Mutex<EbpfLoader<'_>>> = LazyLock::new(|| {
    let mut loader = EbpfLoader::new();
    loader.btf(None);
    Mutex::new(loader)
});

/// Reads an object file, and creates its maps in the kernel.
pub(super) fn load(object: &[u8]) -> Result<Ebpf, EbpfError> {
    LOADER.lock().load(object)
}

//! Loader of the BPF programs in `node/bpf`.

use std::error::Error;
use std::sync::LazyLock;

use aya::programs::{ProgramError, ProgramFd, SchedClassifier};
use aya::{Ebpf, EbpfError, EbpfLoader};
use parking_lot::Mutex;

/// Failure of BPF or of netlink.
pub(super) type Failure = Box<dyn Error + Send + Sync>;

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

/// Returns a function of an object file, which must be a program for tc.
pub(super) fn classifier<'a>(object: &'a mut Ebpf, function: &str) -> Result<&'a mut SchedClassifier, ProgramError> {
    object.program_mut(function).expect("the C file has this function").try_into()
}

/// Loads a program for tc into the kernel.
pub(super) fn load_classifier(object: &mut Ebpf, function: &str) -> Result<ProgramFd, ProgramError> {
    let program = classifier(object, function)?;
    program.load()?;
    Ok(program.fd()?.try_clone()?)
}

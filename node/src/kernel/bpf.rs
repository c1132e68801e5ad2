//! Loader of the BPF programs in `node/bpf`.

use std::error::Error;
use std::ffi::CString;

use aya::programs::tc::{SchedClassifierLink, TcAttach};
use aya::programs::{LinkOrder, ProgramError, ProgramFd, SchedClassifier, TcAttachType, TcError};
use aya::{Ebpf, EbpfError};

/// Failure of BPF or of netlink.
pub(super) type Failure = Box<dyn Error + Send + Sync>;

/// Flag for a write to a map: creates the element, or replaces the element's value (linux/bpf.h).
pub(super) const BPF_ANY: u64 = 0;

/// Reads an object file, and creates its maps in the kernel.
pub(super) fn load(object: &[u8]) -> Result<Ebpf, EbpfError> {
    Ebpf::load(object)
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

/// Attaches a loaded function as the last program of TCX at an interface, for as long as the returned link exists.
pub(super) fn attach_last(
    object: &mut Ebpf,
    function: &str,
    interface: &str,
    side: TcAttachType,
) -> Result<SchedClassifierLink, ProgramError> {
    let program = classifier(object, function)?;
    let id = program.attach(&c_name(interface)?, TcAttach::Tcx { attach_type: side, order: LinkOrder::last() })?;
    program.take_link(id)
}

/// Returns the name of an interface as aya takes it.
pub(super) fn c_name(interface: &str) -> Result<CString, TcError> {
    Ok(CString::new(interface)?)
}

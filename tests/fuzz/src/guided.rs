//! The run of `make fuzz`: libFuzzer mutates the samples, and keeps each input that reaches new code.
//!
//! The macro of `libfuzzer-sys` needs a program for each target. Our targets are unit tests with access to private code,
//! so this module calls libFuzzer as a library: <https://llvm.org/docs/LibFuzzer.html#using-libfuzzer-as-a-library>.

#![expect(unsafe_code, reason = "no crate in use wraps LLVMFuzzerRunDriver or sigaltstack")]

use std::cell::Cell;
use std::ffi::{CString, c_char, c_int};
use std::path::Path;
use std::{env, fs, io, process, ptr, slice};

// The crate links libFuzzer.
#[cfg(libfuzzer)]
use libfuzzer_sys as _;

use crate::check;

/// Size of the stack for signal handlers, in bytes. The stack that Rust provides has only a few kilobytes.
const SIGNAL_STACK_BYTES: usize = 1 << 20;

type Target<'a> = dyn Fn(&[u8]) + 'a;
type Callback = unsafe extern "C" fn(data: *const u8, length: usize) -> c_int;

unsafe extern "C" {
    fn LLVMFuzzerRunDriver(argc: *mut c_int, argv: *mut *const *const c_char, callback: Callback) -> c_int;
}

thread_local! {
    /// Target of the run. libFuzzer passes no context to its callback.
    static TARGET: Cell<Option<&'static Target<'static>>> = const { Cell::new(None) };
}

/// Adds the samples to the corpus, runs libFuzzer, and ends the process. `tests/fuzz/run.sh` sets the variables.
pub(crate) fn run(samples: &[Vec<u8>], target: &Target<'_>) -> ! {
    let seconds = env::var("PONTOON_FUZZ_SECONDS").expect("run.sh sets the duration");
    let folder = env::var("PONTOON_FUZZ_FOLDER").expect("run.sh sets the target's folder");

    let corpus = format!("{folder}/corpus");
    write_samples(Path::new(&corpus), samples);
    enlarge_signal_stack();

    let arguments = [
        "libfuzzer".to_owned(),
        format!("-max_total_time={seconds}"),
        format!("-artifact_prefix={folder}/"),
        // A few slow inputs, such as large ranges of ports, must not take most of the time.
        "-entropic_scale_per_exec_time=1".to_owned(),
        corpus,
    ];
    let arguments = arguments.map(|text| CString::new(text).expect("the environment has no null bytes"));
    let pointers: Vec<_> = arguments.iter().map(|argument| argument.as_ptr()).chain([ptr::null()]).collect();
    let mut argc = arguments.len() as c_int;
    let mut argv = pointers.as_ptr();

    // SAFETY: This function never returns, and nothing unwinds from here on. So the target lives as long as the process.
    TARGET.set(Some(unsafe { std::mem::transmute::<&Target<'_>, &'static Target<'static>>(target) }));

    // SAFETY: `argv` points to `argc` C strings, which outlive the call.
    let status = unsafe { LLVMFuzzerRunDriver(&raw mut argc, &raw mut argv, check_input) };
    process::exit(status)
}

fn write_samples(corpus: &Path, samples: &[Vec<u8>]) {
    fs::create_dir_all(corpus).expect("run.sh has created the target's folder");

    for (number, sample) in samples.iter().enumerate() {
        fs::write(corpus.join(format!("sample-{number}")), sample).expect("the corpus is our own folder");
    }
}

/// After a stack overflow, libFuzzer needs this room to save the input.
fn enlarge_signal_stack() {
    let memory = vec![0_u8; SIGNAL_STACK_BYTES].leak();
    let stack = libc::stack_t { ss_sp: memory.as_mut_ptr().cast(), ss_flags: 0, ss_size: memory.len() };

    // SAFETY: The memory is never freed, and has no other user.
    let status = unsafe { libc::sigaltstack(&raw const stack, ptr::null_mut()) };
    assert_eq!(status, 0, "sigaltstack failed: {}", io::Error::last_os_error());
}

/// Checks one input of libFuzzer. A finding aborts the process, and libFuzzer then saves the input.
///
/// # Safety
///
/// `data` points to `length` bytes, and is not null.
unsafe extern "C" fn check_input(data: *const u8, length: usize) -> c_int {
    // SAFETY: libFuzzer allocates a copy of each input, also of the empty input, and frees the copy after the call.
    let input = unsafe { slice::from_raw_parts(data, length) };
    let target = TARGET.get().expect("libFuzzer calls back on the thread of `run`");

    if let Err(finding) = check(target, input) {
        eprintln!("{finding}");
        process::abort();
    }

    // libFuzzer may add the input to the corpus.
    0
}

//! Join tokens and unlock keys from standard input, which keeps them out of process lists and the shell history.

use std::fmt::Display;
use std::io::{self, IsTerminal, Read};
use std::str::FromStr;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use pontoon_proto::value;

/// Maximum size of the input, in bytes. Enough for a mail around the secret.
const MAX_BYTES: u64 = 64 << 10;
/// Time in which a terminal delivers the next line of a pasted text.
const PASTE_PAUSE: Duration = Duration::from_millis(300);

/// Reads until the input contains a secret. The secret may span several lines, and the input may stay open.
///
/// # Errors
///
/// The reason why the input is not a secret.
pub(crate) fn read<T: FromStr<Err: Display>>() -> Result<T, String> {
    let (sender, parts) = mpsc::channel();
    thread::spawn(move || {
        let (mut input, mut part) = (io::stdin().take(MAX_BYTES), [0; 4096]);
        while let Ok(length @ 1..) = input.read(&mut part)
            && sender.send(part[..length].to_vec()).is_ok()
        {}
    });
    let pause = if io::stdin().is_terminal() { PASTE_PAUSE } else { Duration::MAX };
    let mut bytes = parts.recv().unwrap_or_default();
    loop {
        let text = value::text(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes));
        let error = match text.parse::<T>() {
            Ok(secret) => return Ok(secret),
            Err(error) => error.to_string(),
        };
        bytes.extend(parts.recv_timeout(pause).map_err(|_| error)?);
    }
}

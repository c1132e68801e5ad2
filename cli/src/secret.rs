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
    // A read of the standard input has no timeout, so another thread reads.
    let (sender, parts) = mpsc::channel();
    thread::spawn(move || forward_stdin(&sender));

    let pause = if io::stdin().is_terminal() { PASTE_PAUSE } else { Duration::MAX };
    let mut bytes = parts.recv().unwrap_or_default();
    loop {
        let text = value::text(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes));
        let error = match text.parse::<T>() {
            Ok(secret) => return Ok(secret),
            Err(error) => error.to_string(),
        };
        match parts.recv_timeout(pause) {
            Ok(part) => bytes.extend(part),
            Err(_) => return Err(error),
        }
    }
}

/// Sends the standard input in parts, until the input ends or the receiver is gone.
fn forward_stdin(sender: &mpsc::Sender<Vec<u8>>) {
    let mut input = io::stdin().take(MAX_BYTES);
    let mut buffer = [0; 4096];

    while let Ok(length @ 1..) = input.read(&mut buffer) {
        if sender.send(buffer[..length].to_vec()).is_err() {
            return;
        }
    }
}

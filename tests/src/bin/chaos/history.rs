//! The judge of the PostgreSQL clients: a client reads every acknowledged write, unless the user has chosen
//! another copy since.
//!
//! All clients append to one file, so the order of the lines is the order of the events. An attempt writes a numbered row,
//! and then reads all rows. `HOST begins` precedes the attempt. After a success, `HOST wrote NUMBER COPY RANGE…` follows.
//! `COPY` is the host of the server, and a range `HOST:FIRST:END` stands for rows that the client has read.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};

/// A row, by the name of its client's host and its number.
type Row = (String, u64);

/// The acknowledged writes since the user's last decision.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// Host of the copy that the user has chosen last.
    copy: String,
    /// Host whose client may still use the replaced copy, because that host is cut off.
    excused: Option<String>,
    acknowledged: Vec<Row>,
    /// Number of acknowledged writes at the start of each host's present attempt.
    attempts: BTreeMap<String, usize>,
}

impl History {
    /// Begins the history of a copy that the user chooses now.
    pub(crate) fn of(copy: String, excused: Option<String>) -> Self {
        Self { copy, excused, ..Self::default() }
    }

    /// Judges all clients from their next attempt on.
    pub(crate) fn end_excuse(&mut self) {
        self.excused = None;
    }

    /// Returns the number of acknowledged writes.
    pub(crate) fn count(&self) -> usize {
        self.acknowledged.len()
    }

    /// Returns whether a host has a write beyond an earlier [`Self::count`].
    pub(crate) fn has_write_of(&self, host: &str, count: usize) -> bool {
        self.acknowledged[count..].iter().any(|(client, _)| client == host)
    }

    /// Takes the next line of the file. Returns whether the line had a read to judge.
    ///
    /// # Errors
    ///
    /// The client has missed a write, or has used another copy.
    pub(crate) fn take(&mut self, line: &str) -> Result<bool> {
        match Vec::from_iter(line.split(' '))[..] {
            [host, ..] if self.excused.as_deref() == Some(host) => Ok(false),
            [host, "begins"] => {
                self.attempts.insert(host.to_owned(), self.count());
                Ok(false)
            }
            [host, "wrote", number, copy, ref ranges @ ..] => {
                let Some(count) = self.attempts.remove(host) else { return Ok(false) };
                let ranges = ranges.iter().map(|text| parse_range(text)).collect::<Result<Vec<_>>>()?;
                self.check_read(host, copy, &ranges, count)?;

                self.acknowledged.push((host.to_owned(), number.parse()?));
                Ok(true)
            }
            _ => bail!("a client has written {line:?}"),
        }
    }

    /// Checks that a read has the first `count` acknowledged writes.
    fn check_read(&self, host: &str, copy: &str, ranges: &[(&str, Range<u64>)], count: usize) -> Result<()> {
        let is_read = |(client, number): &Row| ranges.iter().any(|(of, range)| of == client && range.contains(number));
        let wanted = &self.copy;

        let has_all = self.acknowledged[..count].iter().all(is_read);
        ensure!(
            has_all,
            "{host} misses writes that the copy on {wanted} has acknowledged, and reads the copy on {copy}"
        );
        ensure!(copy == wanted, "{host} writes to the copy on {copy}, but the user wants the copy on {wanted}");
        Ok(())
    }
}

fn parse_range(text: &str) -> Result<(&str, Range<u64>)> {
    let (host, numbers) = text.split_once(':').with_context(|| format!("no host in {text:?}"))?;
    let (first, end) = numbers.split_once(':').with_context(|| format!("no range in {text:?}"))?;
    Ok((host, first.parse()?..end.parse()?))
}

//! Packet loss measured with `ping`.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Netns;
use crate::wait_for;

/// Interval between two packets, in seconds.
const INTERVAL: &str = "0.01";

/// Errors of a `ping` that has no route or no source address, and ends before its first packet.
const CANNOT_SEND: [&str; 3] =
    ["connect: Network is unreachable", "connect: No route to host", "connect: Cannot assign requested address"];

/// Result of a ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PingReport {
    /// Packets sent.
    pub sent: u64,
    /// Packets answered.
    pub received: u64,
}

impl PingReport {
    /// Returns the number of packets without an answer.
    pub fn lost(self) -> u64 {
        self.sent.saturating_sub(self.received)
    }

    /// Parses the summary of `ping`.
    fn parse(text: &str) -> Result<Self> {
        let line = text.lines().find(|line| line.contains("packets transmitted"));
        let line = line.with_context(|| format!("ping printed no totals: {text:?}"))?;
        let number = |what: &str| {
            let part = line.split(',').find(|part| part.contains(what));
            let number = part.and_then(|part| part.split_whitespace().next()?.parse().ok());
            number.with_context(|| format!("no number of packets {what} in {line:?}"))
        };
        Ok(Self { sent: number("transmitted")?, received: number("received")? })
    }
}

impl Netns {
    /// Sends `count` packets, one every 10 ms, and counts the answers. Lost packets are no error.
    ///
    /// # Errors
    ///
    /// `ping` cannot be run, or cannot send to this address.
    pub fn ping(&self, address: IpAddr, count: u32) -> Result<PingReport> {
        let count = count.to_string();
        let output = self
            .command("ping")
            .env("LC_ALL", "C")
            .args(["-n", "-q", "-i", INTERVAL, "-c", &count, "-W", "1", &address.to_string()])
            .output()
            .context("cannot run ping: is iputils-ping installed?")?;
        let text = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        PingReport::parse(&text).with_context(|| format!("ping {address} from {}: {errors}", self.name()))
    }

    /// Checks that `address` answers each of `count` packets.
    ///
    /// # Errors
    ///
    /// A packet is lost.
    pub fn reaches(&self, address: IpAddr, count: u32) -> Result<()> {
        let report = self.ping(address, count)?;
        ensure!(report.lost() == 0, "{} to {address}: {} of {} packets lost", self.name(), report.lost(), report.sent);
        Ok(())
    }

    /// Checks that `address` does not answer.
    ///
    /// # Errors
    ///
    /// The address answers, or `ping` fails for another reason than a missing route or source address.
    pub fn cannot_reach(&self, address: IpAddr) -> Result<()> {
        let report = match self.ping(address, 5) {
            Err(error) if CANNOT_SEND.iter().any(|words| format!("{error:#}").contains(words)) => return Ok(()),
            result => result?,
        };

        ensure!(report.received == 0, "{} reaches {address}, which it must not", self.name());
        Ok(())
    }
}

/// A continuous ping with 100 packets per second.
#[derive(Debug)]
pub struct Pinger {
    process: Child,
    output: PathBuf,
    what: String,
}

impl Pinger {
    /// Starts a ping from `from` to `address` after the first answers. `output` is a file for the output of `ping`.
    ///
    /// # Errors
    ///
    /// The address does not answer within 10 s, or `ping` cannot be run.
    pub fn start(from: &Netns, address: IpAddr, output: PathBuf) -> Result<Self> {
        let what = format!("{} to {address}", from.name());
        wait_for(&format!("an answer on the way from {what}"), Duration::from_secs(10), || from.reaches(address, 3))?;
        let file = fs::File::create(&output).with_context(|| format!("cannot write {}", output.display()))?;
        let mut command = from.command("ping");
        command.args(["-n", "-i", INTERVAL, &address.to_string()]);
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let process = command.spawn().context("cannot run ping")?;
        let pinger = Self { process, output, what };
        wait_for("ping to be ready to be stopped", Duration::from_secs(5), || pinger.catches_interrupts())?;
        Ok(pinger)
    }

    /// Checks that `ping` catches SIGINT. Until then, SIGINT would end `ping` without a summary.
    fn catches_interrupts(&self) -> Result<()> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id()))?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).context("no SigCgt in /proc")?;
        let mask = u64::from_str_radix(mask.trim(), 16)?;
        ensure!(mask & 1 << (Signal::SIGINT as u32 - 1) != 0, "it does not catch SIGINT");
        Ok(())
    }

    /// Stops the ping and returns the result. If the last packet is still on its way, the packet does not count.
    ///
    /// # Errors
    ///
    /// `ping` has already ended, or printed no summary.
    pub fn stop(mut self) -> Result<PingReport> {
        kill(Pid::from_raw(self.process.id().cast_signed()), Signal::SIGINT).context("ping has ended by itself")?;
        self.process.wait()?;
        let text = fs::read_to_string(&self.output)?;
        let mut report = PingReport::parse(&text).with_context(|| self.what.clone())?;
        // Sequence numbers start at 1 and have 16 bits.
        let last = format!("icmp_seq={} ", report.sent & 0xffff);
        if report.lost() == 1 && !text.contains(&last) {
            report.sent -= 1;
        }
        Ok(report)
    }

    /// Stops the ping after `at_least` answers or 10 s, and checks that no packet was lost.
    ///
    /// # Errors
    ///
    /// A packet was lost, or fewer than `at_least` packets were sent.
    pub fn lost_nothing(self, at_least: u64) -> Result<PingReport> {
        let (what, output) = (self.what.clone(), self.output.clone());
        // A short test may end before enough packets were answered, so wait for more answers. After a timeout, the
        // checks below report the loss.
        let enough = || {
            let answered = fs::read_to_string(&output)?.matches("icmp_seq=").count();
            ensure!(answered as u64 >= at_least, "{answered} answers");
            Ok(())
        };
        let _ = wait_for("enough answers", Duration::from_secs(10), enough);
        let report = self.stop()?;
        let gaps = gaps(&fs::read_to_string(output)?);
        ensure!(
            report.lost() == 0,
            "{what}: {} of {} packets lost, after the sequence numbers {gaps:?}",
            report.lost(),
            report.sent
        );
        ensure!(report.sent >= at_least, "{what}: only {} packets were sent: too few to tell", report.sent);
        Ok(report)
    }
}

impl Drop for Pinger {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the sequence numbers before the first ten gaps in the answers.
fn gaps(text: &str) -> Vec<u64> {
    let sequence = |line: &str| line.split("icmp_seq=").nth(1)?.split(' ').next()?.parse::<u64>().ok();
    let seen: Vec<u64> = text.lines().filter_map(sequence).collect();
    seen.windows(2).filter(|pair| pair[1] > pair[0] + 1).map(|pair| pair[0]).take(10).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOTALS: &str =
        "--- 10.0.0.3 ping statistics ---\n7 packets transmitted, 5 received, 28% packet loss, time 60ms";

    #[test]
    fn totals_are_read() {
        let report = PingReport::parse(TOTALS).unwrap();
        assert_eq!(report, PingReport { sent: 7, received: 5 });
        assert_eq!(report.lost(), 2);
        assert!(PingReport::parse("ping: connect: Network is unreachable").is_err());
    }

    #[test]
    fn totals_with_errors_are_read() {
        let text = "5 packets transmitted, 0 received, +3 errors, 100% packet loss, time 4076ms";
        assert_eq!(PingReport::parse(text).unwrap(), PingReport { sent: 5, received: 0 });
    }

    #[test]
    fn a_ping_that_does_not_start_proves_no_isolation() {
        let missing = Netns::at("missing", "/nowhere".into());
        let error = missing.cannot_reach([127, 0, 0, 1].into()).unwrap_err();
        assert!(format!("{error:#}").contains("ping printed no totals"), "{error:#}");
    }

    #[test]
    fn gaps_are_found() {
        assert_eq!(gaps("a icmp_seq=1 t\nb icmp_seq=2 t\nc icmp_seq=5 t\n"), [2]);
    }
}

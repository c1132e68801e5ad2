//! Facts about the processes of a container, from `/proc`.

use std::fs::{self, File};
use std::path::Path;

use pontoon_store::model::object::Sandbox;

use super::netns;

/// Maximum length of a variable's value in an answer, in characters.
const MAX_VALUE: usize = 4096;

fn is_in(pid: u32, sandbox: &Sandbox) -> bool {
    File::open(format!("/proc/{pid}/ns/net")).is_ok_and(|namespace| netns::is_at(&namespace, Path::new(&sandbox.netns)))
}

/// Returns a process in a container's namespace that a signal has stopped.
pub(crate) fn stopped(sandbox: &Sandbox) -> Option<u32> {
    // The state follows the name, which has any bytes (proc_pid_stat(5)).
    let is_stopped = |pid: u32| {
        let stat = fs::read(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit(|byte| *byte == b')').next().is_some_and(|rest| rest.starts_with(b" T"))
    };

    let mut pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.find(|pid| is_stopped(*pid) && !sandbox.is_host() && is_in(*pid, sandbox))
}

/// Returns the variables about proxies in the environment of a container's process.
pub(crate) fn proxy_variables(pid: u32, sandbox: &Sandbox) -> Vec<(String, String)> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok().filter(|_| is_in(pid, sandbox));
    parse_proxies(&String::from_utf8_lossy(&environment.unwrap_or_default()))
}

/// Returns the variables in lower case. Of a proxy's URL, only the host and the port remain, and so no credentials.
fn parse_proxies(environment: &str) -> Vec<(String, String)> {
    let variable = |entry: &str| {
        let (name, value) = entry.split_once('=')?;
        let name = name.to_ascii_lowercase();
        let value = match name.as_str() {
            "no_proxy" => value,
            "http_proxy" | "https_proxy" | "all_proxy" => {
                let rest = value.rsplit('@').next()?;
                rest.split_once("://").map_or(rest, |(_, rest)| rest).split('/').next()?
            }
            _ => return None,
        };
        Some((name, format!("{:.MAX_VALUE$}", pontoon_proto::one_line(value).to_lowercase())))
    };
    environment.split('\0').filter_map(variable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_loses_its_credentials() {
        let found = parse_proxies("TOKEN=x\0HTTP_PROXY=http://me:s/e@c@Proxy:3128/\0no_proxy=db,10.0.0.0/8\0");
        let found = Vec::from_iter(found.iter().map(|(name, value)| format!("{name}={value}")));

        assert_eq!(found, ["http_proxy=proxy:3128", "no_proxy=db,10.0.0.0/8"]);
    }
}

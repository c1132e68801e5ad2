//! Manual pages pontoond(8) and pontoon.toml(5), generated from the options.

use std::fs;
use std::io;
use std::path::Path;

use clap::{Args, Command, CommandFactory};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, italic, roman};

use super::{Arguments, DEFAULT_FILE, DISCOVERY_SOCKET, Options, UnderlayOptions};

const ABOUT: &str = "pontoond connects the containers of this host with the containers of other hosts. A new daemon \
                     belongs to no cluster: pontoon init creates a cluster, and pontoon join adds the host to a \
                     cluster. The daemon remembers its cluster, so a restart needs no options.";

const PRIORITY: &str = "A flag has priority over an environment variable, the variable over the configuration file, \
                        and the file over the default.";

const FILES: [(&str, &str); 4] = [
    (DEFAULT_FILE, "Configuration, see pontoon.toml(5). The file is optional."),
    (
        "/var/lib/pontoon",
        "Keys, certificates and the replica of the cluster's state. Never copy this folder to another host.",
    ),
    ("/run/pontoon/pontoon.sock", "Admin socket, for root and the group pontoon."),
    (DISCOVERY_SOCKET, "Discovery socket, for containers that read Docker's API."),
];

const SIGNALS: [(&str, &str); 2] = [
    (
        "SIGTERM, SIGINT",
        "Stop the daemon. If systemd shuts the host down, the only voter first hands its vote to another node.",
    ),
    ("SIGUSR1", "Stop the daemon because the host shuts down. The only voter first hands its vote to another node."),
];

const EXIT_STATUS: [(&str, &str); 3] = [
    ("0", "The daemon has received a signal. Containers keep their network."),
    ("1", "The daemon cannot start or continue. Standard error shows the reason."),
    ("2", "The command line is invalid."),
];

/// Writes both pages below a folder such as `/usr/share/man`.
///
/// # Errors
///
/// A folder or a file cannot be written.
pub fn write(folder: &Path) -> io::Result<()> {
    for (section, name, page) in [("man8", "pontoond.8", daemon_page()?), ("man5", "pontoon.toml.5", file_page()?)] {
        let section = folder.join(section);
        fs::create_dir_all(&section)?;
        fs::write(section.join(name), page)?;
    }
    Ok(())
}

/// Returns pontoond(8).
fn daemon_page() -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    Man::new(Arguments::command().long_about(format!("{ABOUT}\n\n{PRIORITY}"))).section("8").render(&mut page)?;

    let mut rest = Roff::new();
    list(&mut rest, "FILES", &FILES);
    list(&mut rest, "SIGNALS", &SIGNALS);
    list(&mut rest, "EXIT STATUS", &EXIT_STATUS);
    rest.control("SH", ["SEE ALSO"]).text([roman("pontoon(1), pontoon.toml(5)")]);
    rest.to_writer(&mut page)?;
    Ok(page)
}

/// Returns pontoon.toml(5).
fn file_page() -> io::Result<Vec<u8>> {
    let mut page = Roff::new();
    page.control("TH", ["pontoon.toml", "5", "", concat!("pontoond ", env!("CARGO_PKG_VERSION")), ""]);
    page.control("SH", ["NAME"]).text([roman("pontoon.toml - configuration of pontoond")]);

    page.control("SH", ["DESCRIPTION"]);
    page.text([roman(format!("pontoond reads {DEFAULT_FILE} at its start. The format is TOML. {PRIORITY}"))]);
    page.control("PP", []).text([roman(
        "Strings are in quotation marks, and numbers are not. Unknown keys are rejected; the error names them.",
    )]);

    page.control("SH", ["KEYS"]);
    for option in UnderlayOptions::augment_args(Options::augment_args(Command::new("pontoond"))).get_arguments() {
        let value = option.get_value_names().and_then(|names| names.first()).map_or("VALUE", |name| name.as_str());
        page.control("TP", []).text([bold(option.get_id().as_str()), roman(" = "), italic(value)]);
        page.text([roman(option.get_help().map(ToString::to_string).unwrap_or_default())]);
    }

    page.control("SH", ["EXAMPLE"]).control("EX", []);
    page.text([roman("listen = \"192.168.140.200:7300\"\nlog_format = \"json\"")]).control("EE", []);
    page.control("SH", ["SEE ALSO"]).text([roman("pontoond(8)")]);

    let mut bytes = Vec::new();
    page.to_writer(&mut bytes)?;
    Ok(bytes)
}

/// Adds a section with terms and their descriptions.
fn list(page: &mut Roff, title: &str, entries: &[(&str, &str)]) {
    page.control("SH", [title]);
    for (term, text) in entries {
        page.control("TP", []).text([bold(*term)]).text([roman(*text)]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_have_every_option_and_key() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path()).unwrap();
        let page = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap().replace('\\', "");
        let (daemon, file) = (page("man8/pontoond.8"), page("man5/pontoon.toml.5"));
        assert!(daemon.starts_with(".ie") && daemon.contains(".TH pontoond 8"), "{daemon}");
        for option in UnderlayOptions::augment_args(Options::augment_args(Command::new("pontoond"))).get_arguments() {
            let (key, flag) = (option.get_id().as_str(), option.get_long().unwrap());
            assert!(file.contains(&format!("fB{key}fR = ")), "{key} is not in {file}");
            assert!(daemon.contains(&format!("fB--{flag}fR")), "{flag} is not in {daemon}");
        }
        assert!(daemon.contains("fB--unitsfR") && !daemon.contains("--man"), "{daemon}");
    }
}

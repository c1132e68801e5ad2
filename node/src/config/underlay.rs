//! Options for the VXLAN packets of this host.

use std::fmt;

use clap::Args;
use pontoon_proto::value::{switch, trimmed};
use serde::Deserialize;

use super::value::{FromText, from_file};
use super::{MAX_INTERFACE_NAME, Switch, is_plain_name};

/// Options for the VXLAN packets of this host. `None`: no source sets the option.
#[derive(Debug, Default, Clone, Args, Deserialize)]
pub struct UnderlayOptions {
    /// Network card on which VXLAN skips this host's stack, which is faster. The host's firewall then no longer sees
    /// these packets of the other nodes. Needs Linux 6.6 [default: off]
    #[arg(long, env = "PONTOON_FAST_CARD", value_name = "INTERFACE|off", value_parser = CardName::from_text)]
    #[serde(default, deserialize_with = "from_file")]
    fast_card: Option<CardName>,

    /// UDP checksums in this host's VXLAN packets over IPv4; "off" speeds up a card without
    /// tx-udp_tnl-csum-segmentation. A change interrupts the containers' traffic for a moment [default: on]
    #[arg(long, env = "PONTOON_VXLAN_CHECKSUMS", value_name = "on|off", value_parser = Switch::from_text)]
    #[serde(default, deserialize_with = "from_file")]
    vxlan_checksums: Option<Switch>,
}

/// Value of `--fast-card`. `None`: off. The interface may appear after the daemon's start.
#[derive(Debug, Clone)]
struct CardName(Option<String>);

impl FromText for CardName {
    fn from_text(text: &str) -> Result<Self, String> {
        match switch(text) {
            Ok(false) => Ok(Self(None)),
            Err(_) if is_plain_name(trimmed(text), MAX_INTERFACE_NAME) => Ok(Self(Some(trimmed(text).to_owned()))),
            _ => Err("use the name of a network card, such as eth0, or off".to_owned()),
        }
    }
}

impl UnderlayOptions {
    /// Keys of these options in the file.
    pub(super) const KEYS: [&str; 2] = ["fast_card", "vxlan_checksums"];

    /// Takes the missing options from the file.
    pub(super) fn or(self, file: Self) -> Self {
        Self {
            fast_card: self.fast_card.or(file.fast_card),
            vxlan_checksums: self.vxlan_checksums.or(file.vxlan_checksums),
        }
    }

    /// Returns the name of the fast card. `None`: the option is off.
    pub(crate) fn fast_card(&self) -> Option<&str> {
        self.fast_card.as_ref()?.0.as_deref()
    }

    /// Returns whether the VXLAN devices send UDP checksums over IPv4.
    pub(crate) fn has_checksums(&self) -> bool {
        self.vxlan_checksums != Some(Switch::Off)
    }
}

/// Prints the options in the form of the file.
impl fmt::Display for UnderlayOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = [self.fast_card().unwrap_or("off"), if self.has_checksums() { "on" } else { "off" }];
        Self::KEYS.into_iter().zip(values).try_for_each(|(key, value)| writeln!(f, "{key} = {value:?}"))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::config::Arguments;

    fn load(text: &str, flags: &[&str]) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let words = [&["pontoond", "--config", file.path().to_str().unwrap()], flags].concat();

        let (config, _, underlay) = Arguments::parse_from(words).load_all().map_err(|error| error.to_string())?;
        Ok(format!("{} {:?} {}", config.netns, underlay.fast_card(), underlay.has_checksums()))
    }

    #[test]
    fn a_flag_beats_the_file_and_mistakes_are_named() {
        let file = "fast_card = ' eth0'\nvxlan_checksums = false\nnetns = 'edge'";
        assert_eq!(load("", &[]).unwrap(), "pontoon None true");
        assert_eq!(load(file, &[]).unwrap(), "edge Some(\"eth0\") false");
        assert_eq!(load(file, &["--fast-card=off", "--vxlan-checksums=on"]).unwrap(), "edge None true");

        assert!(load("fast_card = true", &[]).unwrap_err().contains("the name of a network card"));
        assert!(load("fast_card = 'eth0'\ncolour = 1", &[]).unwrap_err().contains("unknown field `colour`"));
    }
}

//! The user's words: `FROM[@NODE]` and `TO[@NODE][:PORT[/udp]]`.

use std::fmt;
use std::net::IpAddr;

use pontoon_model::port::{Port, Protocol};
use pontoon_model::rejection::{Reason, Rejection};
use pontoon_proto::ShellCommand;
use pontoon_proto::value;

/// Maximum length of a name with its network, node and port, in bytes.
const MAX_WORD: usize = 600;

/// Name or address of containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Called {
    /// Name in lower case.
    pub(super) name: String,
    /// The name as an address, if it is one.
    pub(super) address: Option<IpAddr>,
    /// Node behind the `@`.
    pub(super) node: Option<String>,
}

impl Called {
    fn parse(text: &str) -> Result<Self, Rejection> {
        let (name, node) = match text.rsplit_once('@') {
            Some((name, node)) => (name, Some(node.to_owned())),
            None => (text, None),
        };
        let address = value::address(name.trim_matches(['[', ']']));
        let name = name.trim_end_matches('.').to_ascii_lowercase();

        if name.is_empty() || address.is_none() && name.contains([':', '/']) {
            return Err(refusal(format!("{text:?} is no name and no address")));
        }
        Ok(Self { name, address, node })
    }

    /// Returns another name for the same node.
    pub(super) fn renamed(&self, name: &str) -> Self {
        Self { name: name.to_owned(), address: None, node: self.node.clone() }
    }
}

fn refusal(message: String) -> Rejection {
    Rejection::new(Reason::InvalidName, message, "use pontoon why FROM TO[:PORT], such as pontoon why web db:5432")
}

impl fmt::Display for Called {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        self.node.iter().try_for_each(|node| write!(f, "@{node}"))
    }
}

/// A connection that a user asks about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    pub(super) from: Called,
    pub(super) to: Called,
    /// `None`: a ping.
    pub(super) port: Option<Port>,
}

impl Question {
    /// Parses both words.
    ///
    /// # Errors
    /// When a name or the port is malformed.
    pub fn parse(from: &str, to: &str) -> Result<Self, Rejection> {
        let from = value::trimmed(from);
        let to = value::trimmed(to);
        if from.len().max(to.len()) > MAX_WORD {
            return Err(refusal(format!("a name has more than {MAX_WORD} bytes")));
        }

        // The last colon of an IPv6 address, or of a URL, begins no port.
        let may_have_port = value::address(to.trim_matches(['[', ']'])).is_none() && !to.contains("//");
        let (to, port) = match to.rsplit_once(':') {
            Some((to, port)) if may_have_port => (to, Some(port)),
            _ => (to, None),
        };
        if port.is_some() && to.contains(':') && !to.starts_with('[') {
            return Err(refusal(format!("{to:?} is no name, and an IPv6 address before a port needs brackets")));
        }

        Ok(Self { from: Called::parse(from)?, to: Called::parse(to)?, port: port.map(str::parse).transpose()? })
    }

    /// Returns the names of the nodes in the question.
    pub fn nodes(&self) -> impl Iterator<Item = &String> {
        self.from.node.iter().chain(&self.to.node)
    }

    /// Returns the addresses in the question.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.from.address.into_iter().chain(self.to.address)
    }

    /// Returns the name that the client calls. `None`: the client calls an address.
    pub fn called_name(&self) -> Option<&str> {
        self.to.address.is_none().then_some(&self.to.name)
    }

    /// Returns the server and its port, as a user writes them.
    pub(super) fn target(&self) -> String {
        match self.port {
            Some(Port { number, protocol: Protocol::Tcp }) => format!("{}:{number}", self.to),
            Some(port) => format!("{}:{port}", self.to),
            None => self.to.to_string(),
        }
    }

    /// Returns the command that asks this question.
    pub(super) fn command(&self) -> ShellCommand {
        ShellCommand::new("pontoon why").arg(&self.from).arg(self.target())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_port_is_told_from_the_end_of_an_address() {
        for (to, name, port) in [
            ("DB.:80", "db", Some(80)),
            ("fd00::5:80", "fd00::5:80", None),
            ("[fd00::5]:53/udp", "[fd00::5]", Some(53)),
        ] {
            let question = Question::parse("web@h1", to).unwrap();
            assert_eq!((&*question.to.name, question.port.map(|port| port.number)), (name, port));
        }
        for wrong in ["db:", ":80", "db:0", "http://db:80", "db:80:80", "@h1"] {
            assert!(Question::parse("web", wrong).is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_question_keeps_its_port(to in "(db|fd00|::|[0-9]{1,3}|/udp|[:@]){1,8}") {
            if let Ok(question) = Question::parse("web", &to) {
                prop_assert_eq!(Question::parse("web", &question.target()).map(|again| again.port), Ok(question.port));
            }
        }
    }

    #[test]
    fn a_word_has_at_most_600_bytes() {
        let parse = |length| Question::parse("web", &"a".repeat(length));
        assert_eq!(parse(600).unwrap().target().len(), 600);
        assert_eq!(parse(601).unwrap_err().message, "a name has more than 600 bytes");
    }

    #[test]
    fn a_question_lists_the_nodes_and_addresses_of_both_ends() {
        let question = Question::parse("10.0.0.1@h1", "10.0.0.2@h2:80").unwrap();
        assert_eq!(Vec::from_iter(question.nodes()), ["h1", "h2"]);
        assert_eq!(Vec::from_iter(question.addresses().map(|address| address.to_string())), ["10.0.0.1", "10.0.0.2"]);
        assert_eq!(question.called_name(), None);
        assert_eq!(Question::parse("web", "db@h2:80").unwrap().called_name(), Some("db"));
    }
}

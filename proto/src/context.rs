//! Context files.

use std::fmt;

use jiff::Timestamp;
use pem::{EncodeConfig, LineEnding, Pem};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::value::{self, ValueError, is_blank};

/// First line of each context file. The digit is the version of the format.
const FIRST_LINE: &str = "Pontoon-Context: 1";
/// PEM label of a certificate (RFC 7468, section 5).
const CERTIFICATE: &str = "CERTIFICATE";
/// PEM label of a private key (RFC 7468, section 10).
const PRIVATE_KEY: &str = "PRIVATE KEY";

/// Context file: addresses of a cluster, and the credentials of a remote administrator. The text has a line for each
/// value, followed by the certificates and the private key (PEM).
#[derive(Clone, PartialEq, Eq)]
pub struct ContextFile {
    /// Id of the cluster.
    pub cluster: String,
    /// Name of the administrator in the cluster.
    pub admin: String,
    /// Role of the administrator.
    pub role: String,
    /// Expiry of the certificate.
    pub until: Timestamp,
    /// Addresses of the cluster's nodes, with ports. At least one.
    pub addresses: Vec<String>,
    /// Certificate of the administrator (X.509, DER).
    pub certificate: Vec<u8>,
    /// Certificates of the trusted authorities (X.509, DER). At least one.
    pub authorities: Vec<Vec<u8>>,
    /// Private key of the administrator (PKCS #8, DER).
    pub key: Zeroizing<Vec<u8>>,
}

/// Reason why a file is not a context file. The message contains no part of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ContextError {
    /// The file is not text.
    #[error(transparent)]
    Encoding(#[from] ValueError),
    /// A line is missing, or has an invalid value.
    #[error("the line {0:?} is missing or damaged")]
    Line(&'static str),
    /// A certificate or the key is missing, or is not valid PEM.
    #[error("the {0} is missing, damaged or cut off")]
    Block(&'static str),
}

impl ContextFile {
    /// Parses a text like [`Self::read`]. `None`: the text is not a context file.
    pub fn parse(text: &str) -> Option<Self> {
        Self::read(text.as_bytes()).ok()
    }

    /// Parses a file. Unknown lines and PEM blocks are ignored, and so are indentation and the quotation marks of mail.
    ///
    /// # Errors
    ///
    /// The file is not a context file.
    pub fn read(bytes: &[u8]) -> Result<Self, ContextError> {
        let text = Zeroizing::new(value::text(bytes)?.into_owned());
        let lines = text.split(['\n', '\r']).map(|line| line.trim_matches(|c| is_blank(c) || c == '>'));
        let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).skip_while(|line| *line != FIRST_LINE).collect();
        if lines.is_empty() {
            return Err(ContextError::Line(FIRST_LINE));
        }
        let (head, blocks) = lines.split_at(lines.iter().take_while(|line| !line.starts_with("-----BEGIN ")).count());
        let values = |name| head.iter().filter_map(move |line| line.strip_prefix(name).map(value::trimmed));
        let first = |name| values(name).next().map(str::to_owned).ok_or(ContextError::Line(name));
        let blocks = pem::parse_many(Zeroizing::new(blocks.join("\n") + "\n").as_bytes());
        let blocks = blocks.map_err(|_| ContextError::Block("text of a certificate or of the key"))?;
        let contents = |label: &'static str| {
            blocks.iter().filter(move |block| block.tag() == label).map(|block| block.contents().to_vec())
        };
        let mut certificates = contents(CERTIFICATE);
        let file = Self {
            cluster: first("Cluster:")?,
            admin: first("Name:")?,
            role: first("Role:")?,
            until: first("Until:")?.parse().map_err(|_| ContextError::Line("Until:"))?,
            addresses: first("Address:").map(|_| values("Address:").map(str::to_owned).collect())?,
            certificate: certificates.next().ok_or(ContextError::Block("certificate"))?,
            authorities: certificates.collect(),
            key: contents(PRIVATE_KEY).next().ok_or(ContextError::Block("private key"))?.into(),
        };
        if file.authorities.is_empty() { Err(ContextError::Block("certificate of the authority")) } else { Ok(file) }
    }

    /// Returns the certificate of the administrator (PEM).
    pub fn certificate_pem(&self) -> String {
        pem(CERTIFICATE, &self.certificate)
    }

    /// Returns the certificates of the trusted authorities (PEM).
    pub fn authorities_pem(&self) -> String {
        self.authorities.iter().map(|authority| pem(CERTIFICATE, authority)).collect()
    }

    /// Returns the private key of the administrator (PEM).
    pub fn key_pem(&self) -> String {
        pem(PRIVATE_KEY, &self.key)
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

impl fmt::Display for ContextFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, admin, role, until, .. } = self;
        writeln!(f, "{FIRST_LINE}\nCluster: {cluster}\nName: {admin}\nRole: {role}\nUntil: {until}")?;
        self.addresses.iter().try_for_each(|address| writeln!(f, "Address: {address}"))?;
        write!(f, "{}{}{}", self.certificate_pem(), self.authorities_pem(), self.key_pem())
    }
}

/// Prints only the cluster and the administrator, to keep the private key out of logs.
impl fmt::Debug for ContextFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, admin, .. } = self;
        f.debug_struct("ContextFile").field("cluster", cluster).field("admin", admin).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Context file in the format of version 0.1.0. The DER contents are only a few bytes.
    const FILE: &str = "\
Pontoon-Context: 1
Cluster: 00000000000000000000000000000abc
Name: alice
Role: operator
Until: 2026-01-31T12:00:00Z
Address: 192.168.140.200:7300
Address: [fd00::1]:7300
-----BEGIN CERTIFICATE-----
AAA=
-----END CERTIFICATE-----
-----BEGIN CERTIFICATE-----
AQE=
-----END CERTIFICATE-----
-----BEGIN CERTIFICATE-----
AgI=
-----END CERTIFICATE-----
-----BEGIN PRIVATE KEY-----
AwM=
-----END PRIVATE KEY-----
";

    fn file() -> ContextFile {
        ContextFile {
            cluster: "00000000000000000000000000000abc".to_owned(),
            admin: "alice".to_owned(),
            role: "operator".to_owned(),
            until: "2026-01-31T12:00:00Z".parse().unwrap(),
            addresses: vec!["192.168.140.200:7300".to_owned(), "[fd00::1]:7300".to_owned()],
            certificate: vec![0; 2],
            authorities: vec![vec![1; 2], vec![2; 2]],
            key: vec![3; 2].into(),
        }
    }

    #[test]
    fn the_format_does_not_change() {
        assert_eq!(file().to_string(), FILE);
        assert_eq!(ContextFile::parse(FILE), Some(file()));
        assert_eq!(ContextFile::parse(&FILE.replace('\n', "\r\n")), Some(file()));
        let newer = FILE.replacen("Role: ", "Colour: red\nRole: ", 1);
        assert_eq!(ContextFile::parse(&newer), Some(file()));
    }

    #[test]
    fn a_file_survives_mail_and_windows_editors() {
        let each_line = |before: &str, after: &str| FILE.lines().map(|line| format!("{before}{line}{after}")).collect();
        let texts: [String; 4] = [
            format!("\u{feff}{FILE}"),
            format!("\nHere is your file:\n```\n{FILE}```\nRegards"),
            each_line("    ", " \t\r\n"),
            each_line("> ", "\n\n"),
        ];
        for text in &texts {
            assert_eq!(ContextFile::read(text.as_bytes()), Ok(file()), "{text}");
        }
        let utf16: Vec<u8> = texts[0].encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(ContextFile::read(&utf16), Ok(file()));
    }

    #[test]
    fn fuzz_context_file() {
        pontoon_fuzz::run(&[FILE.into(), FILE.encode_utf16().flat_map(u16::to_le_bytes).collect()], |bytes| {
            if let Ok(file) = ContextFile::read(bytes) {
                assert_eq!(ContextFile::parse(&file.to_string()), Some(file));
            }
        });
    }

    #[test]
    fn a_refusal_names_the_missing_part() {
        let cause = |text: &str| ContextFile::read(text.as_bytes()).unwrap_err().to_string();
        assert_eq!(cause(&FILE.replace("Role: ", "Rolle: ")), r#"the line "Role:" is missing or damaged"#);
        assert_eq!(cause(&FILE[..FILE.len() - 9]), "the private key is missing, damaged or cut off");
    }

    #[test]
    fn an_incomplete_file_is_refused() {
        let certificate = "-----BEGIN CERTIFICATE-----\nAQE=\n-----END CERTIFICATE-----\n";
        let without_authority = FILE.replace(certificate, "").replace(&certificate.replace("AQE", "AgI"), "");
        let names =
            ["Pontoon-Context: ", "Cluster: ", "Name: ", "Role: ", "Until: ", "Address: ", "-----BEGIN PRIVATE"];
        let renamed = names.map(|name| FILE.replace(name, "Other: "));
        let cut = FILE.replace("-----END PRIVATE KEY-----\n", "");
        let other = [without_authority, cut, FILE.replace("AQE=", "A?E="), String::new()];
        for text in renamed.into_iter().chain(other) {
            assert_eq!(ContextFile::parse(&text), None, "{text}");
        }
    }

    #[test]
    fn pem_has_short_lines() {
        let expected = format!("-----BEGIN X-----\n{}\nAA==\n-----END X-----\n", "A".repeat(64));
        assert_eq!(pem("X", &[0; 49]), expected);
    }

    #[test]
    fn the_key_is_not_shown() {
        assert_eq!(
            format!("{:?}", file()),
            r#"ContextFile { cluster: "00000000000000000000000000000abc", admin: "alice", .. }"#
        );
    }

    fn any_file() -> impl Strategy<Value = ContextFile> {
        let text = || r"[\w.:\[\]@]{0,20}( \w{1,20})?".prop_map(|text| value::trimmed(&text).to_owned());
        let der = || vec(any::<u8>(), 0..200);
        let head = (text(), text(), text(), 0..4_000_000_000_i64, vec(text(), 1..4));
        (head, der(), vec(der(), 1..4), der()).prop_map(|(head, certificate, authorities, key)| {
            let (cluster, admin, role, until, addresses) = head;
            let until = Timestamp::from_second(until).unwrap();
            ContextFile { cluster, admin, role, until, addresses, certificate, authorities, key: key.into() }
        })
    }

    proptest! {
        #[test]
        fn a_file_is_read_as_it_was_written(file in any_file()) {
            prop_assert_eq!(ContextFile::parse(&file.to_string()), Some(file));
        }

        #[test]
        fn other_text_is_no_file(text in ".{0,200}") {
            prop_assert_eq!(ContextFile::parse(&text), None);
        }
    }
}

//! Addresses of the pages. Names are in the query, because a browser rewrites a path with a name such as `..`.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// Characters that a link escapes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// Kind of page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Screen {
    Overview,
    Hosts,
    Host,
    Networks,
    Network,
    Services,
    Service,
    Containers,
    Container,
    Events,
    Doctor,
    Search,
}

impl Screen {
    /// Each page with its path.
    pub(super) const PATHS: [(Self, &str); 12] = [
        (Self::Overview, "/"),
        (Self::Hosts, "/hosts"),
        (Self::Host, "/host"),
        (Self::Networks, "/networks"),
        (Self::Network, "/network"),
        (Self::Services, "/services"),
        (Self::Service, "/service"),
        (Self::Containers, "/containers"),
        (Self::Container, "/container"),
        (Self::Events, "/events"),
        (Self::Doctor, "/doctor"),
        (Self::Search, "/search"),
    ];

    /// Returns the address of the page with these parameters.
    pub(super) fn link(self, parameters: &[(&str, &str)]) -> String {
        let path = Self::PATHS.iter().find(|(screen, _)| *screen == self).map_or("/", |(_, path)| path);

        let mut link = path.to_owned();
        for (index, (key, value)) in parameters.iter().enumerate() {
            link.push(if index == 0 { '?' } else { '&' });
            link.extend(utf8_percent_encode(key, ESCAPED));
            link.push('=');
            link.extend(utf8_percent_encode(value, ESCAPED));
        }
        link
    }
}

/// A requested page.
#[derive(Debug)]
pub(super) struct Location {
    pub(super) screen: Screen,
    parameters: BTreeMap<String, String>,
}

impl Location {
    /// Parses a query as a form sends it.
    pub(super) fn new(screen: Screen, query: &str) -> Self {
        let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        Self { screen, parameters: pairs.map(|(key, value)| (decode(key), decode(value))).collect() }
    }

    /// Returns the value of a parameter. A missing parameter is empty.
    pub(super) fn get(&self, key: &str) -> &str {
        self.parameters.get(key).map_or("", String::as_str)
    }

    /// Returns the address of this page with another value of a parameter.
    pub(super) fn with(&self, key: &str, value: &str) -> String {
        let present = self.parameters.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let mut parameters: Vec<_> = present.filter(|(other, _)| *other != key).collect();
        parameters.push((key, value));
        self.screen.link(&parameters)
    }
}

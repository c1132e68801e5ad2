//! Renders the pages as HTML, without side effects. Names come from users, so the templates escape every text.

mod lists;
mod map;
mod objects;
mod overview;
mod parts;
mod paths;
mod problems;
mod reports;
mod search;
mod talk;

use std::sync::Arc;

use maud::{DOCTYPE, Markup, html};
use pontoon_proto::{ShortName, printable, v1};

use super::inventory::{Inventory, Tone};
use super::route::{Location, Screen};
use crate::api::connections::Survey;
use parts::{is_blank, time};

/// Interval of the reloads in a browser without scripts, in seconds.
const RELOAD_S: u32 = 5;
/// Pages in the navigation.
const TABS: [(Screen, &str); 7] = [
    (Screen::Overview, "Overview"),
    (Screen::Hosts, "Hosts"),
    (Screen::Networks, "Networks"),
    (Screen::Services, "Services"),
    (Screen::Containers, "Containers"),
    (Screen::Events, "Events"),
    (Screen::Doctor, "Doctor"),
];

/// Facts that all pages share.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    /// Name of this node.
    pub(super) node: String,
    pub(super) status: v1::StatusResponse,
    pub(super) inventory: Inventory,
    /// Reason why the objects may be outdated or incomplete.
    pub(super) gap: Option<String>,
}

/// Events, policy drops, connections and findings for one page. `None`: the page does not show the part, or the part is
/// not ready.
#[derive(Debug, Default)]
pub(super) struct PageDiagnostics {
    pub(super) events: v1::StreamEventsResponse,
    /// Drops of each network with a policy or an egress mode.
    pub(super) drops: Option<Arc<Vec<NetworkDrops>>>,
    /// Connections, and the holders of movable addresses.
    pub(super) survey: Option<Arc<Survey>>,
    pub(super) examination: Option<Arc<Examination>>,
}

/// Policy drops of one network.
#[derive(Debug)]
pub(super) struct NetworkDrops {
    /// Time of the question, in milliseconds since the Unix epoch. The age of each drop counts from this time.
    pub(super) asked_ms: u64,
    /// Answers of the hosts.
    pub(super) list: v1::ListDropsResponse,
}

/// Findings of `doctor`.
#[derive(Debug)]
pub(super) struct Examination {
    pub(super) time_ms: u64,
    pub(super) findings: Vec<v1::Finding>,
}

/// Result of [`PageView::render`].
#[derive(Debug)]
pub(super) struct RenderedPage {
    /// The whole document.
    pub(super) html: String,
    /// False if the requested object does not exist.
    pub(super) is_found: bool,
}

/// Content of one page.
#[derive(Debug)]
pub(super) struct PageView<'a> {
    node: &'a str,
    status: &'a v1::StatusResponse,
    inventory: &'a Inventory,
    gap: Option<&'a str>,
    diagnostics: &'a PageDiagnostics,
    location: &'a Location,
}

impl<'a> PageView<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, diagnostics: &'a PageDiagnostics, location: &'a Location) -> Self {
        let Snapshot { node, status, inventory, gap } = snapshot;
        Self { node, status, inventory, gap: gap.as_deref(), diagnostics, location }
    }

    /// Renders the document.
    pub(super) fn render(&self) -> RenderedPage {
        let verdict = self.status.verdict.clone().unwrap_or_default();
        let line = format!("{}: {}", verdict.level().short_name(), verdict.summary);
        let content = self.content();
        let name = self.location.get("name");
        let tab = self.tab_title();

        let html = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="color-scheme" content="light dark";
                    title { (line) " – " (tab.unwrap_or(name)) " – Pontoon on " (self.node) }
                    link rel="icon" href="/icon.svg";
                    link rel="stylesheet" href="/page.css";
                    script type="module" src="/page.js" {}
                    noscript { meta http-equiv="refresh" content=(RELOAD_S); }
                }
                body {
                    p id="silence" role="alert" {}
                    div id="page" {
                        (self.header())
                        main id="main" {
                            @if let Some(tab) = tab { h1.unseen { (tab) } }
                            (self.verdict(&verdict, &line))
                            @if let Some(content) = &content { (content) } @else { (self.missing()) }
                        }
                        footer { small { "pontoond " (self.status.version) " · read-only · updates itself" } }
                    }
                }
            }
        };

        RenderedPage { html: printable(&html.into_string()).into_owned(), is_found: content.is_some() }
    }

    /// Returns the title of the page; `None` for the page of one object.
    fn tab_title(&self) -> Option<&'static str> {
        if self.location.screen == Screen::Search {
            return Some("Search");
        }
        TABS.iter().find(|(screen, _)| *screen == self.location.screen).map(|(_, title)| *title)
    }

    fn header(&self) -> Markup {
        html! {
            header {
                a.unseen href="#main" { "Skip to the content" }
                p.brand {
                    img src="/icon.svg" alt="" width="22" height="22";
                    b { "Pontoon" } " " span.quiet { "on " (self.node) }
                }
                nav.tabs aria-label="Pages" {
                    @for (screen, title) in TABS {
                        @let is_current = screen == self.location.screen;
                        a href=(screen.link(&[])) aria-current=[is_current.then_some("page")] { (title) }
                    }
                }
                form role="search" action=(Screen::Search.link(&[])) {
                    input id="q" name="q" type="search" value=(self.location.get("q")) aria-label="Search"
                        placeholder="Find name or IP" autocomplete="off" spellcheck="false" aria-keyshortcuts="/";
                }
            }
        }
    }

    /// Renders the verdict with its cure, and the warnings.
    fn verdict(&self, verdict: &v1::Verdict, line: &str) -> Markup {
        html! {
            section id="verdict" class=(Tone::from(verdict.level())) {
                p.verdict role="status" { (line) }
                @if !verdict.cure.is_empty() { p { b { "Cure: " } (verdict.cure) } }
                @if let Some(gap) = self.gap {
                    p {
                        "This page shows this host's own copy of the cluster's data, last changed "
                        (time(self.status.applied_ms)) ". Changes may be missing: " (gap) ". Containers keep their network."
                    }
                }
                (self.problems(&verdict.cure))
            }
        }
    }

    /// Renders the part below the verdict. `None`: the requested object does not exist.
    fn content(&self) -> Option<Markup> {
        let inventory = self.inventory;
        let name = self.location.get("name");

        Some(match self.location.screen {
            Screen::Doctor => self.findings(),
            _ if self.status.cluster_id.is_empty() => self.no_cluster(),
            Screen::Overview => self.overview(),
            Screen::Hosts => {
                html! { (self.hosts(&inventory.hosts)) (self.roles()) (self.paths(None)) (self.tunnels()) }
            }
            Screen::Networks => or_notice(self.networks(&inventory.networks), map::NO_NETWORK),
            Screen::Services => or_notice(
                self.services(&inventory.services),
                "There is no service. The container label pontoon.service=NAME declares one.",
            ),
            Screen::Containers => {
                or_notice(self.containers(&inventory.containers), "No container is on a network of Pontoon.")
            }
            Screen::Events => self.events(),
            Screen::Search => {
                or_notice(self.search(), "Nothing matches. Type a part of a name, address, MAC, id or label.")
            }
            Screen::Host => self.host(name)?,
            Screen::Network => self.network(name)?,
            Screen::Service => self.service(self.location.get("network"), name)?,
            Screen::Container => self.container(self.location.get("host"), name)?,
        })
    }

    /// Renders the page of an object that does not exist.
    fn missing(&self) -> Markup {
        let name = self.location.get("name");
        html! {
            h1 { (name) }
            section {
                p {
                    "The cluster has no such object now. "
                    a href=(Screen::Search.link(&[("q", name)])) { "Search for the name" }
                }
            }
            (self.events())
        }
    }
}

/// Returns a list, or a notice in place of an empty list.
fn or_notice(list: Markup, notice: &str) -> Markup {
    if is_blank(&list) {
        html! { section { p.quiet { (notice) } } }
    } else {
        list
    }
}

//! Renders the status page as HTML, without side effects. Names come from users, so the templates escape every text.

use jiff::Timestamp;
use maud::{DOCTYPE, Markup, PreEscaped, html};
use pontoon_proto::{ShortName, printable, v1};

use crate::api::warnings::of_tasks;

/// Style sheet of the page.
const STYLE: &str = include_str!("page.css");
/// Refresh interval of the page, in seconds.
const REFRESH_S: u32 = 5;
/// Maximum number of rows in a table: a browser has to render the page every few seconds.
pub(super) const MAX_ROWS: usize = 1000;

/// Content of the page.
#[derive(Debug, Default)]
pub(super) struct PageView {
    /// Name of this node.
    pub(super) node: String,
    /// Current time, in milliseconds since the Unix epoch.
    pub(super) now_ms: u64,
    /// Status of this daemon and its cluster.
    pub(super) status: v1::StatusResponse,
    /// Freshness of the networks, endpoints and leases; `None` if the node is in no cluster.
    pub(super) freshness: Option<v1::Freshness>,
    /// Networks, by id.
    pub(super) networks: Vec<v1::NetworkView>,
    /// Endpoints of all networks, by id.
    pub(super) endpoints: Vec<v1::EndpointView>,
    /// Leases, by network and address.
    pub(super) leases: Vec<v1::LeaseView>,
}

/// Renders the page.
pub(super) fn page(view: &PageView) -> String {
    let status = &view.status;
    let level = status.verdict.as_ref().map(|verdict| verdict.level().short_name()).unwrap_or_default();
    let verdict = status.verdict.as_ref().map(|verdict| format!("{level}: {}", verdict.summary));
    let html = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                meta http-equiv="refresh" content=(REFRESH_S);
                title { @if let Some(verdict) = &verdict { (verdict) " – " } (view.node) " – Pontoon" }
                style { (PreEscaped(STYLE)) }
            }
            body {
                header {
                    h1 { "Pontoon" }
                    p { "on node " strong { (view.node) } ", at " (time(view.now_ms)) }
                }
                main {
                    @if let Some(verdict) = &verdict { p.verdict.(level) { (verdict) } }
                    (banner(view.freshness.as_ref()))
                    (warnings(status))
                    @if status.cluster_id.is_empty() {
                        (no_cluster())
                    } @else {
                        (cluster(status, is_old(view)))
                        (nodes(status))
                        @if let Some(plane) = &status.data_plane { (tunnels(&plane.tunnels)) }
                        (networks(&view.networks))
                        (containers(view))
                        (leases(&view.leases))
                    }
                    (tasks(&status.tasks))
                }
                footer { "pontoond " (status.version) " – reloads every " (REFRESH_S) " s" }
            }
        }
    };
    printable(&html.into_string()).into_owned()
}

/// Returns whether the view may lack recent writes.
fn is_old(view: &PageView) -> bool {
    view.freshness.as_ref().is_some_and(|freshness| !freshness.linearizable)
}

/// Renders a notice if the view may lack recent writes.
fn banner(freshness: Option<&v1::Freshness>) -> Markup {
    let Some(freshness) = freshness.filter(|freshness| !freshness.linearizable) else { return html! {} };
    html! {
        p.notice.stale {
            "This page shows the replica of this node at index " (freshness.applied_index) ", " (time(freshness.applied_ms))
            "; later writes are missing: " (freshness.reason)
        }
    }
}

fn warnings(status: &v1::StatusResponse) -> Markup {
    let warnings: Vec<String> = status.warnings.iter().cloned().chain(of_tasks(&status.tasks)).collect();
    html! {
        @if !warnings.is_empty() {
            ul.notice { @for warning in warnings { li { (warning) } } }
        }
    }
}

fn no_cluster() -> Markup {
    html! {
        section {
            h2 { "No cluster" }
            p { "This node is in no cluster yet. On this host," }
            dl {
                dt { code { "pontoon init --advertise ADDR" } }
                dd { "creates a cluster; other hosts reach this host at ADDR" }
                dt { code { "pontoon join TOKEN" } }
                dd { "joins a cluster; pontoon token create on a node of the cluster prints TOKEN" }
            }
        }
    }
}

fn cluster(status: &v1::StatusResponse, is_old: bool) -> Markup {
    let voters = status.members.iter().filter(|member| member.voter).count();
    html! {
        section {
            h2 { "Cluster" }
            dl {
                dt { "Leader" }
                dd {
                    @match status.leader {
                        0 => strong.bad { "none known: the cluster rejects changes" },
                        id => { strong { (node_name(status, id)) } @if id == status.node_id { ", this node" } @if is_old { ", as last known" } }
                    }
                }
                dt { "Quorum" }
                dd {
                    (status.quorum) " of " (counted(voters, "voter")) "; "
                    @if is_old { strong.bad { "not reached now" } } @else { (losses(status.tolerates)) }
                }
                dt { "Term" }
                dd { (status.term) }
                dt { "Applied" }
                dd { "index " (status.applied_index) ", written " (time(status.applied_ms)) }
                dt { "Cluster" }
                dd { code { (status.cluster_id) } }
                dt { "This node" }
                dd { (node_name(status, status.node_id)) " (id " (status.node_id) ")" }
            }
        }
    }
}

fn losses(tolerates: u32) -> Markup {
    html! {
        @match tolerates {
            0 => "none may fail",
            more => { (more) " more may fail" }
        }
    }
}

fn node_name(status: &v1::StatusResponse, id: u64) -> String {
    let node = status.members.iter().filter_map(|member| member.node.as_ref()).find(|node| node.id == id);
    node.map_or_else(|| format!("id {id}"), |node| node.name.clone())
}

fn nodes(status: &v1::StatusResponse) -> Markup {
    let row = |member: &v1::Member| {
        let node = member.node.as_ref()?;
        Some(html! {
            td { (node.name) @if node.id == status.node_id { span.quiet { " (this node)" } } }
            td { (state(&node.state())) }
            td { (member.role()) }
            td { (node.advertise) }
            td { (node.data_addr) }
            td { (or_none(&node.version)) }
            td { (path(member)) }
        })
    };
    let headings = ["Name", "State", "Role", "Address", "VTEP", "Version", "From this node"];
    html! {
        section id="nodes" {
            h2 { "Nodes" }
            (table(&headings, &status.members, row, "node ls"))
        }
    }
}

/// Renders the answers of a node to this node.
fn path(member: &v1::Member) -> Markup {
    html! {
        @match (member.outage(), member.round_trip_us) {
            (v1::Outage::Unspecified, _) if member.unreached => strong.bad { "overlay unreachable" },
            (v1::Outage::Unspecified, Some(micros)) => (format!("{:.2} ms", micros as f64 / 1000.0)),
            (v1::Outage::Unspecified, None) => "–",
            (outage, _) => strong.bad { (outage.short_name().replace('_', " ")) },
        }
    }
}

fn tunnels(tunnels: &[v1::TunnelStatus]) -> Markup {
    let row = |tunnel: &v1::TunnelStatus| {
        Some(html! {
            td { (tunnel.node) }
            td { @if tunnel.answers { "answers" } @else { strong.bad { "silent" } } }
            td { (or_none(&tunnel.endpoint)) }
            td { (time(tunnel.handshake_ms)) }
            td { (tunnel.received_bytes) }
            td { (tunnel.sent_bytes) }
            td { (tunnel.clear_packets) }
        })
    };
    let headings = ["Node", "State", "Endpoint", "Handshake", "Bytes received", "Bytes sent", "Clear packets"];
    html! {
        @if !tunnels.is_empty() {
            section id="tunnels" {
                h2 { "Tunnels" }
                (table(&headings, tunnels, row, "node inspect"))
            }
        }
    }
}

fn networks(networks: &[v1::NetworkView]) -> Markup {
    let row = |view: &v1::NetworkView| {
        let network = view.network.as_ref()?;
        Some(html! {
            td { (network.name) }
            td { (network.id) }
            td { (network.vni) }
            td { (lines(network.subnets.iter().map(|subnet| subnet.cidr.as_str()))) }
            td { (network.mtu) }
            td { (view.endpoints) }
            td { @if network.internal { "yes" } @else { "no" } }
            td { (network.encryption()) }
        })
    };
    let headings = ["Name", "Id", "VNI", "Subnets", "MTU", "Containers", "Internal", "Encrypted"];
    html! {
        section id="networks" {
            h2 { "Networks" }
            (table(&headings, networks, row, "network ls"))
        }
    }
}

fn containers(view: &PageView) -> Markup {
    let row = |view: &&v1::EndpointView| {
        let endpoint = view.endpoint.as_ref()?;
        Some(html! {
            td { (endpoint.name) }
            td { (lines(endpoint.addresses.iter().map(String::as_str))) }
            td { (endpoint.mac) }
            td { (view.node_name) }
            td { (view.vtep) }
            td { (condition(&view.condition())) }
        })
    };
    let of_network = |id: u64| -> Vec<_> {
        let is_on = |view: &&v1::EndpointView| view.endpoint.as_ref().is_some_and(|endpoint| endpoint.network == id);
        view.endpoints.iter().filter(is_on).collect()
    };
    let headings = ["Name", "Addresses", "MAC", "Node", "VTEP", "State"];
    let used = view.networks.iter().filter(|view| view.endpoints > 0).filter_map(|view| view.network.as_ref());
    html! {
        section id="containers" {
            h2 { "Containers" }
            @if view.endpoints.is_empty() { p.quiet { "none" } }
            @for network in used {
                h3 { (network.name) }
                (table(&headings, &of_network(network.id), row, &format!("network inspect {}", network.name)))
            }
        }
    }
}

fn leases(leases: &[v1::LeaseView]) -> Markup {
    let row = |view: &v1::LeaseView| {
        let lease = view.lease.as_ref()?;
        Some(html! {
            td { (lease.address) }
            td { (view.network_name) }
            td { (condition(&view.condition())) }
            td { (or_none(&lease.name)) }
            td { (or_none(&view.node_name)) }
            td { (time(lease.since_ms)) }
        })
    };
    let headings = ["Address", "Network", "State", "Name", "Node", "Since"];
    html! {
        section id="leases" {
            h2 { "Leases" }
            (table(&headings, leases, row, "lease ls"))
        }
    }
}

fn tasks(tasks: &[v1::TaskStatus]) -> Markup {
    let row = |task: &v1::TaskStatus| {
        Some(html! {
            td { (task.name) }
            td { (state(&task.state())) }
            td { (task.runs) }
            td { (task.failures) }
            td { (time(task.last_run_ms)) }
            td.text { (or_none(&task.last_error)) }
        })
    };
    let headings = ["Name", "State", "Runs", "Failures", "Last run", "Last error"];
    html! {
        section id="tasks" {
            h2 { "Background tasks" }
            (table(&headings, tasks, row, "status"))
        }
    }
}

/// Renders a table with a row per item. Beyond [`MAX_ROWS`] items, the table names the command that lists all items.
fn table<T>(headings: &[&str], things: &[T], row: impl Fn(&T) -> Option<Markup>, command: &str) -> Markup {
    html! {
        @if things.is_empty() {
            p.quiet { "none" }
        } @else {
            div.table {
                table {
                    thead { tr { @for heading in headings { th scope="col" { (heading) } } } }
                    tbody { @for row in things.iter().take(MAX_ROWS).filter_map(row) { tr { (row) } } }
                }
            }
        }
        @if things.len() > MAX_ROWS {
            p.quiet { "and " (things.len() - MAX_ROWS) " more: " code { "pontoon " (command) } " shows them" }
        }
    }
}

/// Renders a state with its colour.
fn state(value: &impl ShortName) -> Markup {
    let name = value.short_name();
    html! { span.state.(name) { (name) } }
}

/// Renders the state of a container with its colour. A user has stopped a stopped container on purpose.
fn condition(text: &str) -> Markup {
    let class = match text {
        "node down" | "active (unhealthy)" => "down",
        "active (starting)" => "pending",
        "active (healthy)" => "active",
        _ if text.starts_with("stopped") => "idle",
        _ => text.split(' ').next().unwrap_or_default(),
    };
    html! { span.state.(class) { (text) } }
}

fn lines<'a>(texts: impl Iterator<Item = &'a str>) -> Markup {
    html! { @for text in texts { div { (text) } } }
}

/// Renders a time in UTC (RFC 3339).
fn time(ms: u64) -> Markup {
    let time = i64::try_from(ms).ok().filter(|&ms| ms != 0).and_then(|ms| Timestamp::from_millisecond(ms).ok());
    html! {
        @match time {
            Some(time) => { time { (format_args!("{time:.0}")) } },
            None => "–",
        }
    }
}

fn or_none(text: &str) -> &str {
    if text.is_empty() { "–" } else { text }
}

fn counted(count: usize, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

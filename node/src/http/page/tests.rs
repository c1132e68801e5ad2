//! Tests of the pages with artificial clusters.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use pontoon_proto::v1;
use pontoon_rules::containers::facts::ContainerFacts;
use pontoon_rules::diagnosis::warnings::Code;
use pontoon_rules::features::services::PortBackend;
use pontoon_store::model::command::{Command, Outcome};
use pontoon_store::model::container::Health;
use pontoon_store::model::discovery::{ListedContainer, Listing};
use pontoon_store::model::entry::{Entry, RequestId};
use pontoon_store::model::fixtures::world::{World, report, with_subnets};
use pontoon_store::model::fixtures::{admission, container};
use pontoon_store::model::id::NodeId;
use pontoon_store::model::log_index::LogIndex;
use pontoon_store::model::object::{EndpointState, LeaseState, Node};
use pontoon_store::model::selector::Selector;
use pontoon_store::model::service::CreateService;
use pontoon_store::model::state::State;
use pontoon_store::model::time::Timestamp;
use pontoon_store::model::workload::Workload;

use super::FILES;
use super::inventory::{Inventory, Tone};
use super::route::{Location, Screen};
use super::view::{Examination, NetworkDrops, PageDiagnostics, PageView, RenderedPage, Snapshot};
use crate::api::connections::Survey;

/// 2026-03-01T12:00:00Z.
const NOW_MS: u64 = 1_772_366_400_000;

/// Applies a command without the checks of [`World`], which take too long for thousands of commands.
fn apply(state: &mut State, command: Command) -> Outcome {
    let index = state.applied_index.0 + 1;
    let request = RequestId { node: NodeId(0), run: 7, seq: index };
    let entry = Entry { time: Timestamp(NOW_MS), request, command, origin: None, settled: LogIndex::ZERO };
    state.apply(LogIndex(index), &entry).result.unwrap()
}

/// Creates hosts `n1`…, networks `app1`… with a service `web` each, and containers `web-1`… on each network. Container
/// `web-1` of `app1` is unhealthy, and `web-3` is stopped.
fn cluster(hosts: u8, networks: usize, containers_each: usize) -> State {
    let mut state = World::founded().state;
    (2..=hosts).for_each(|n| drop(apply(&mut state, Command::AdmitNode(admission(n)))));
    let nodes = Vec::from_iter(state.nodes.keys().copied());
    nodes.iter().for_each(|node| drop(apply(&mut state, Command::ReportNode(report(*node)))));
    let mut places = nodes.iter().cycle().zip(1..);
    for n in 1..=networks {
        let wanted = with_subnets(&format!("app{n}"), &[&format!("10.{n}.0.0/{}", if n == 1 { 24 } else { 22 })]);
        let Outcome::Network(network) = apply(&mut state, Command::CreateNetwork(wanted)) else { panic!("no network") };
        for (node, number) in places.by_ref().take(containers_each) {
            apply(&mut state, Command::CreateEndpoint(container(network.id, *node, &format!("web-{number}"))));
        }
        let (name, selector) = ("web".into(), Selector::parse(&["alias=front".into()]).unwrap());
        let service =
            CreateService { network: network.id, name, selector, addresses: vec![], sticky: false, declared: false };
        apply(&mut state, Command::CreateService(service));
    }
    for endpoint in state.endpoints.values_mut() {
        endpoint.aliases = vec!["front".into()];
        endpoint.state = if endpoint.name == "web-3" { EndpointState::Stopped } else { EndpointState::Active };
        endpoint.service.health = (endpoint.name == "web-1").then_some(Health::Unhealthy);
    }
    state.reindex();
    state
}

#[test]
fn a_network_without_its_name_is_not_on_the_page() {
    let mut state = cluster(2, 2, 0);
    state.networks.values_mut().last().unwrap().provisional = true;

    let inventory = Inventory::of(&state, &[], &ContainerFacts::default(), &BTreeSet::new());
    assert_eq!(Vec::from_iter(inventory.networks.iter().map(|item| &*item.network.name)), ["app1"]);
}

/// Returns the view of the first host. The last host is down, and the path from the second to the middle host is broken.
fn snapshot(state: &State) -> Snapshot {
    let ids = Vec::from_iter(state.nodes.keys().map(|id| id.0));
    let (own, dead) = (ids[0], ids[ids.len() - 1]);
    let member = |node: &Node| v1::Member {
        node: Some(node.into()),
        voter: node.id.0 == own,
        leader: node.id.0 == own,
        outage: if node.id.0 == dead { v1::Outage::HostDown.into() } else { 0 },
        ..Default::default()
    };
    let pairs = ids.iter().flat_map(|from| ids.iter().map(move |to| (*from, *to)));
    let paths = pairs.filter(|(from, to)| from != to && *from != dead).map(|(from, to)| {
        let state = match to {
            _ if to == dead => v1::PathState::HostDown,
            _ if (from, to) == (ids[1], ids[ids.len() / 2]) => v1::PathState::Broken,
            _ => v1::PathState::Ok,
        };
        v1::HostPath {
            from,
            to,
            encrypted: false,
            state: state.into(),
            round_trip_us: Some(310),
            mtu: Some(1500),
            relay: 0,
        }
    });
    let summary = format!("{} of {} nodes are ready", ids.len() - 1, ids.len());
    let status = v1::StatusResponse {
        cluster_id: "00ff".into(),
        node_id: own,
        leader: own,
        quorum: 1,
        members: state.nodes.values().map(member).collect(),
        paths: paths
            .filter(|path| ids.len() <= 16 || path.from == own || path.state() == v1::PathState::Broken)
            .collect(),
        problems: vec![Code::NodeDown.with(format!("node n{} is down", ids.len()), "start its host").into()],
        verdict: Some(v1::Verdict { level: v1::Level::Warning.into(), summary, cure: String::new() }),
        ..Default::default()
    };
    let facts = ContainerFacts { dead: Arc::new([NodeId(dead)].into()), ..ContainerFacts::default() };
    let inventory = Inventory::of(state, &status.members, &facts, &BTreeSet::new());
    Snapshot { node: state.nodes[&NodeId(own)].name.clone(), status, inventory, gap: None }
}

/// Returns the connections of an outside client to many containers with a text in their names.
fn survey(text: &str) -> Survey {
    let outside = v1::Talker {
        kind: "outside".into(),
        name: "outside".into(),
        address: "198.51.100.7".into(),
        ..Default::default()
    };
    let connections = (0..100).map(|number| v1::Connection {
        from: Some(outside.clone()),
        to: Some(v1::Talker { kind: "container".into(), name: format!("{text}{number}"), ..Default::default() }),
        port: "80/tcp".into(),
        open: 1,
        refused: number / 99,
        ..Default::default()
    });
    Survey {
        listed: v1::ListConnectionsResponse { connections: connections.collect(), warnings: vec![] },
        holders: vec![],
        advertised: vec![],
    }
}

#[test]
fn a_crowded_map_keeps_its_refusal_and_has_no_address_of_an_outside_client() {
    let html = page(&snapshot(&cluster(2, 1, 2)), "/");

    shows(&html, &["80 × 1", "refused 80", "76 more lines"]);
    assert!(!html.contains("198.51.100.7"), "{html}");
}

/// Returns events, drops and a finding, all with this text.
fn reports(text: &str) -> PageDiagnostics {
    let level = v1::Level::Warning.into();
    let event = v1::Event { time_ms: NOW_MS, level, text: text.into(), ..Default::default() };
    let party = Some(v1::Party { name: text.into(), ..Default::default() });
    let egress_drops = vec![v1::EgressDrop { from: party.clone(), out: text.into(), ..Default::default() }];
    let drops = vec![v1::PolicyDrop { from: party.clone(), to: party, port: "5432/tcp".into(), ..Default::default() }];
    let findings = vec![v1::Finding { level, evidence: text.into(), cure: text.into(), ..Default::default() }];
    PageDiagnostics {
        events: v1::StreamEventsResponse { events: vec![event; 8], known_since_ms: NOW_MS, ..Default::default() },
        drops: Some(Arc::new(vec![NetworkDrops {
            asked_ms: NOW_MS,
            list: v1::ListDropsResponse {
                drops,
                egress_drops,
                egress_mode: v1::PolicyMode::Enforce.into(),
                ..Default::default()
            },
        }])),
        survey: Some(Arc::new(survey(text))),
        examination: Some(Arc::new(Examination { time_ms: NOW_MS, findings })),
    }
}

fn render(snapshot: &Snapshot, reports: &PageDiagnostics, address: &str) -> RenderedPage {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let (screen, _) = Screen::PATHS.into_iter().find(|(_, of)| *of == path).expect(address);
    PageView::new(snapshot, reports, &Location::new(screen, query)).render()
}

fn page(snapshot: &Snapshot, address: &str) -> String {
    render(snapshot, &reports("something"), address).html
}

/// Checks that the page contains these parts in order.
#[track_caller]
fn shows(html: &str, parts: &[&str]) {
    let mut rest = html;
    for part in parts {
        let Some((_, after)) = rest.split_once(part) else { panic!("no {part:?} where it should be in {html}") };
        rest = after;
    }
}

#[test]
fn the_verdict_comes_first_and_only_a_working_container_is_green() {
    let html = page(&snapshot(&cluster(2, 1, 5)), "/");
    let verdict = "warning: 1 of 2 nodes are ready";
    shows(&html, &[&format!("<title>{verdict}"), verdict, "<h2>Map", "10.1.0.0/24", "5 containers, room for 247 more"]);
    shows(&html, &["<b>A node is down</b>", "<p>node n2 is down</p>", "Cure: </b>start its host", "<h2>Map"]);
    shows(&html, &["· learner", "<b>learner</b>: has a copy"]);
    shows(&html, &["1 of 5 ready", "<h2>Events", "<h2>Policy drops", "5432/tcp", "1 of 1 voter; none may fail"]);
    for (n, tone, text) in
        [(1, "down", "unhealthy"), (2, "down", "node down"), (3, "idle", "stopped"), (5, "up", "running")]
    {
        shows(&html, &[&format!(r#"<b>web-{n}</b> <span class="state {tone}">{text}<"#)]);
    }
}

#[test]
fn a_service_whose_port_refuses_calls_is_not_green() {
    let evidence = format!("{}443/tcp: web-1", PortBackend::subject("web.app1"));
    let refusal = v1::Problem::from(Code::PortRefuses.with(evidence, ""));

    for (refusals, badge) in [
        (0, r#"up">2 of 2 ready"#),
        (1, r#"impaired">443/tcp refuses some calls"#),
        (2, r#"down">443/tcp refuses calls"#),
    ] {
        let mut snapshot = snapshot(&cluster(2, 1, 0));
        let item = &mut snapshot.inventory.services[0];
        item.service.published = vec![v1::PublishedPort { port: "443/tcp".into(), ..Default::default() }];
        item.view.ready = 2;
        item.badge = Tone::Up.badge("2 of 2 ready");

        snapshot.inventory.mark_refusals(&vec![refusal.clone(); refusals]);
        shows(&page(&snapshot, "/services"), &[badge]);
    }
}

#[test]
fn the_egress_mode_is_shown_with_its_rules_and_refusals() {
    let mut state = cluster(2, 1, 2);
    state.networks.values_mut().for_each(|network| network.labels = [("pontoon.egress".into(), "audit".into())].into());
    let labels = [("pontoon.allow-out".into(), "*.example.com:443".into())].into();
    let workload = Workload::of(state.endpoints.values().next().unwrap(), labels, false);
    apply(&mut state, Command::ReportWorkload(workload));

    let snapshot = snapshot(&state);
    let rules = ["egress: audit", "<h2>Egress rules", "web-1", "*.example.com", "443/tcp"];
    shows(&page(&snapshot, "/network?name=app1"), &rules);

    let overview = render(&snapshot, &reports("<i>"), "/").html;
    shows(&overview, &["<h2>Policy drops", "passes in audit", "refused", "&lt;i&gt;<small> outside", "lookup"]);
}

#[test]
fn a_broken_path_is_drawn_and_named() {
    for (hosts, other) in [(4, ">n3<"), (10, ">n6<"), (40, ">n21<")] {
        let html = page(&snapshot(&cluster(hosts, 0, 0)), "/");
        shows(&html, &["<svg", "wire down", "bad-paths", "broken", ">n2<", other, "no network yet"]);
    }
}

/// Gives each container a listing with a secret, which no page may show.
fn share_labels(state: &mut State, secret: &str) {
    for network in state.networks.values_mut() {
        network.discover = vec!["traefik.".into()];
    }

    for endpoint in state.endpoints.values() {
        let labels = [(format!("traefik.{secret}"), secret.to_owned())].into();
        let containers = vec![ListedContainer { labels, image: secret.to_owned(), ..ListedContainer::default() }];
        let listing = Listing { network: endpoint.network, endpoint: endpoint.id, engine_id: None, containers };
        state.listings.insert((endpoint.network, endpoint.id), listing);
    }
}

#[test]
fn every_link_leads_to_a_page_and_names_stay_text() {
    let (evil, mut state) = ("<i>\"'&=+#%2F/../é", cluster(6, 1, 3));
    state.nodes.values_mut().for_each(|node| node.name.insert_str(0, evil));
    state.endpoints.values_mut().for_each(|endpoint| endpoint.name += evil);
    state.services.values_mut().for_each(|service| service.name += evil);
    for network in state.networks.values_mut() {
        (network.name, network.labels) = (evil.into(), [(evil.into(), evil.into())].into());
    }
    share_labels(&mut state, "hunter2");
    let mut snapshot = Snapshot { gap: Some(evil.into()), ..snapshot(&state) };
    snapshot.status.problems = vec![Code::HostSetup.with(evil, evil).into()];
    let mut open = vec![Screen::Search.link(&[("q", evil)])];
    let mut seen = BTreeSet::from_iter(FILES.iter().map(|file| file.path.to_owned()));
    while let Some(address) = open.pop() {
        let RenderedPage { html, is_found } = render(&snapshot, &reports(evil), &address);
        assert!(
            is_found && !html.contains("<i>") && !html.contains("\"'") && !html.contains("//"),
            "{address}: {html}"
        );
        assert!(!html.contains("hunter2"), "{address} shows a listing: {html}");
        let links = html.split("href=\"").skip(1).filter_map(|rest| rest.split(['"', '#']).next());
        open.extend(
            links.map(|link| link.replace("&amp;", "&")).filter(|link| !link.is_empty() && seen.insert(link.clone())),
        );
    }
    for kind in ["/host?", "/network?", "/service?", "/container?", "/doctor"] {
        assert!(seen.iter().any(|address| address.starts_with(kind)), "{kind} is not in {seen:?}");
    }
    assert!(!render(&snapshot, &PageDiagnostics::default(), "/host?name=%ff%").is_found);
}

#[test]
fn search_finds_names_and_addresses_and_the_exact_match_first() {
    let mut state = cluster(3, 1, 60);
    let fifth = state.endpoints.values_mut().nth(4).unwrap();
    fifth.addresses.push("fd00::6".parse::<IpAddr>().unwrap());
    let (mac, snapshot) = (fifth.mac.to_string(), snapshot(&state));
    let first = |text: &str| {
        let html = page(&snapshot, &Screen::Search.link(&[("q", text)]));
        html.split_once("<td>").and_then(|(_, rest)| rest.split("</").next()?.rsplit('>').next()).map(str::to_owned)
    };
    for text in [" WEB-5 ", "FD00:0::6", "[fd00::6]:80", &mac] {
        assert_eq!(first(text).as_deref(), Some("web-5"), "{text}");
    }
    let others = [("10.1.0.3", "web-2"), ("192.168.140.2", "n2"), ("web.app1", "web"), ("10.1.0.200", "app1")];
    for (text, name) in others.into_iter().chain([("gateway", "10.1.0.1"), ("stopped", "web-3")]) {
        assert_eq!(first(text).as_deref(), Some(name), "{text}");
    }
    assert_eq!([first(""), first("nothing")], [None, None]);
}

#[test]
fn spares_are_folded_away_and_count_as_free() {
    let mut state = cluster(2, 1, 1);
    state.endpoints.values_mut().for_each(|endpoint| endpoint.state = EndpointState::Spare);
    let leases = state.leases.values_mut().filter(|lease| lease.endpoint.is_some());
    leases.for_each(|lease| lease.state = LeaseState::Spare);
    let html = page(&snapshot(&state), "/network?name=app1");
    shows(&html, &["0 containers, room for 252 more", "<summary>1 spare for", "10.1.0.2"]);
    assert!(!html.contains("<h2>Containers"), "{html}");
}

/// With `PONTOON_PAGES=FOLDER`, the test also saves the first pages, for a look in a browser.
#[test]
fn large_clusters_are_grouped_and_paged() {
    for (hosts, networks, each) in [(3, 2, 9), (10, 3, 30), (100, 20, 250)] {
        let (state, started) = (cluster(hosts, networks, each), Instant::now());
        let snapshot = snapshot(&state);
        let (listed, first) = (started.elapsed(), page(&snapshot, "/"));
        let files: usize = FILES.iter().map(|file| file.content.len()).sum();
        println!("{hosts} hosts: {} bytes in {:?}, {listed:?} of it shared", first.len() + files, started.elapsed());
        for address in ["/", "/hosts", "/containers", "/network?name=app1", "/host?name=n1", "/search?q=1"] {
            assert!(page(&snapshot, address).len() + files < 100_000, "{address} with {hosts} hosts");
        }
        if let Some(folder) = std::env::var_os("PONTOON_PAGES").map(PathBuf::from) {
            std::fs::write(folder.join(format!("{hosts}.html")), &first).unwrap();
        }
        if hosts == 100 {
            shows(
                &first,
                &[
                    "5000 containers",
                    "node down: 50",
                    "<b>n100<",
                    "88 more hosts",
                    "few free addresses",
                    "12 more networks",
                ],
            );
            shows(&page(&snapshot, "/containers?containers=x"), &["unhealthy", "1 to 50 of 5000", "containers=2#"]);
            shows(
                &page(&snapshot, "/containers?containers=999"),
                &["stopped", "4951 to 5000 of 5000", "containers=99#"],
            );
        }
    }
}

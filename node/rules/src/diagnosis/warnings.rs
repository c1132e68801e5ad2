//! The registry of warnings: each kind has a stable code and a title, and may follow from other kinds.
//!
//! To add a kind, add its line below, and its row at the same position in docs/warnings.md. A feature of the daemon derives
//! its warnings in `Feature::warnings`, and the core in `api::warnings`. A task sets its own in `member::warnings`.

use pontoon_proto::v1::Problem;

use super::doctor::{Check, Finding};
use crate::cluster::notice::Notice;
use crate::engine::ConflictKind;

/// Maximum number of warnings of one kind in a status. Further warnings are only counted.
pub const MAX_OF_KIND: usize = 20;

/// Defines [`Code`] from the lines `Variant = "code": "Title",`.
macro_rules! codes {
    ($($variant:ident = $code:literal: $title:literal,)*) => {
        /// Kind of a warning.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Code {
            $(#[doc = $title] $variant,)*
        }

        impl Code {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the name for scripts, which never changes.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $code,)*
                }
            }

            /// Returns the first line of a warning.
            pub fn title(self) -> &'static str {
                match self {
                    $(Self::$variant => $title,)*
                }
            }
        }
    };
}

codes! {
    StoreStopped = "store_stopped": "The store of this node has stopped",
    NoLeader = "no_leader": "The cluster has no leader",
    FragileMajority = "fragile_majority": "No further voter may fail",
    NodeDown = "node_down": "A node is down",
    NodeSilent = "node_silent": "A node does not answer",
    CertificateRejected = "certificate_rejected": "The other nodes reject this node's certificate",
    SmallUnderlay = "small_underlay": "A host's MTU is too small for a network",
    NarrowPath = "narrow_path": "A path loses large packets",
    ReplicaStalled = "replica_stalled": "A node's copy of the cluster's data is behind",
    NodeAddress = "node_address": "A node's address is not usable",
    OldDataFolder = "old_data_folder": "A data folder may be outdated",
    UnlockKey = "unlock_key": "The unlock key is missing",
    VoterSilent = "voter_silent": "A voter does not answer",
    VoterDemoted = "voter_demoted": "A demoted voter still votes",
    Encryption = "encryption": "The encryption needs attention",
    ContainerWaits = "container_waits": "A container waits because another copy may serve",
    IdleLabel = "idle_label": "A label has no effect on its network",
    DiscoveryConflict = "discovery_conflict": "Containers with one name differ",
    Policy = "policy": "A policy needs attention",
    MovableAddress = "movable_address": "A label of a movable address has no effect",
    Service = "service": "A service or a published port needs attention",
    BrokenPath = "broken_path": "VXLAN packets do not reach a node",
    Tunnel = "tunnel": "A tunnel needs attention",
    CertificateEnds = "certificate_ends": "The certificate was not renewed",
    DiskFull = "disk_full": "The disk of the data folder is full",
    StateInMemory = "state_in_memory": "The state is only in memory",
    Clock = "clock": "The clocks differ",
    ReturnedHost = "returned_host": "A host is back with the old cluster",
    OtherCluster = "other_cluster": "A node is in another cluster",
    Takeover = "takeover": "A takeover needs attention",
    ChangeUndone = "change_undone": "A change has had no effect",
    ContainerMoved = "container_moved": "A running container has got another address",
    ContainerUnstarted = "container_unstarted": "A container could not start",
    NetworkRefused = "network_refused": "The cluster refuses a network of Docker",
    ContainerUnconnected = "container_unconnected": "A container runs without its network",
    SharedProject = "shared_project": "Projects from different folders share a network",
    NoTable = "no_table": "This host has no table of containers",
    DuplicateAddress = "duplicate_address": "Several containers have a movable address",
    KernelLacksRules = "kernel_lacks_rules": "The kernel refuses some rules of services",
    ContainerLabel = "container_label": "A container's label does not count",
    DeclarationRefused = "declaration_refused": "The cluster refuses what a label declares",
    PortUnpublished = "port_unpublished": "A port cannot be published",
    ServiceTableFull = "service_table_full": "A table of a service is full",
    EgressUnfiltered = "egress_unfiltered": "A container has a way out without egress rules",
    EgressFilter = "egress_filter": "A host cannot apply the egress rules",
    EgressNames = "egress_names": "A host cannot filter a container's queries",
    EgressOldKernel = "egress_old_kernel": "The kernel is too old to filter all queries",
    EgressTableFull = "egress_table_full": "A table of the egress rules is full",
    HostNames = "host_names": "The host cannot resolve the names of a network",
    SettingIgnored = "setting_ignored": "A setting of a container has no effect",
    ContainerHidden = "container_hidden": "Discovery lacks a container",
    ContainerExits = "container_exits": "A container ends again and again",
    NeighbourTable = "neighbour_table": "A neighbour table of the kernel is full",
    HostSetup = "host_setup": "This host needs attention",
    StepFails = "step_fails": "A change of the kernel fails",
    EngineDown = "engine_down": "Docker does not answer",
    SyncFails = "sync_fails": "The sync with Docker fails",
    PodmanNetwork = "podman_network": "A network of podman needs attention",
    PodmanUnconnected = "podman_unconnected": "A container of podman runs without its network",
    PodmanLabel = "podman_label": "A label in podman has no effect",
    PodmanDown = "podman_down": "Podman does not answer",
    WriteFails = "write_fails": "The daemon cannot store a change",
    TaskFails = "task_fails": "A task of the daemon fails",
    Omitted = "omitted": "Other nodes have further warnings",
    Uncoded = "uncoded": "A node of an earlier release warns",
    SharedName = "shared_name": "One name leads to several databases",
    TwoInterfaces = "two_interfaces": "A container lacks the option one-interface",
    OwnNameServer = "own_name_server": "Egress rules do not use a container's name server",
    PodmanSetup = "podman_setup": "Podman cannot use the cluster's networks",
    PodmanAnnotation = "podman_annotation": "An annotation in podman has no effect",
    CniChain = "cni_chain": "A chained CNI plugin cannot work",
    NameHidden = "name_hidden": "A hosts file of nerdctl hides a name",
    EgressRule = "egress_rule": "An egress rule does not open what it names",
    NetworkNameTaken = "network_name_taken": "A local network blocks one of the cluster",
    SubnetKept = "subnet_kept": "Docker keeps a subnet for another network",
    EngineNeedsIpv4 = "engine_needs_ipv4": "Docker is too old for a network without IPv4",
    NetworkLeftOver = "network_left_over": "A network outside the cluster still has containers",
    ContainerCutOff = "container_cut_off": "A stopped container refers to a removed network",
    ContainerNameTaken = "container_name_taken": "Two containers of one host have the same name",
    PortRefuses = "port_refuses": "A published port refuses calls",
}

impl Code {
    /// Returns the kinds from which this kind follows, if one node has both.
    fn causes(self) -> &'static [Self] {
        match self {
            Self::VoterSilent => &[Self::NodeDown, Self::NodeSilent, Self::OldDataFolder],
            Self::FragileMajority => &[Self::VoterSilent, Self::OldDataFolder],
            Self::CertificateRejected => &[Self::CertificateEnds],
            // The other nodes run, so their restart or a recovery would be the wrong cure.
            Self::NoLeader | Self::NodeDown => &[Self::CertificateRejected],
            Self::StateInMemory | Self::ReplicaStalled => &[Self::DiskFull],
            Self::ContainerHidden => &[Self::ContainerUnconnected],
            Self::NoTable => &[Self::DiskFull, Self::NoLeader],
            Self::WriteFails | Self::SyncFails => {
                &[Self::StoreStopped, Self::DiskFull, Self::NoLeader, Self::ReplicaStalled]
            }
            _ => &[],
        }
    }

    /// Returns the kind of warning for a conflict between Docker and the cluster.
    #[doc(hidden)]
    pub fn of_conflict(kind: ConflictKind) -> Self {
        match kind {
            ConflictKind::NetworkName => Self::NetworkNameTaken,
            ConflictKind::SubnetKept => Self::SubnetKept,
            ConflictKind::NeedsIpv4 => Self::EngineNeedsIpv4,
            ConflictKind::LeftOver => Self::NetworkLeftOver,
            ConflictKind::CutOff => Self::ContainerCutOff,
            ConflictKind::ContainerName => Self::ContainerNameTaken,
        }
    }

    /// Returns a warning of this kind.
    pub fn with(self, evidence: impl Into<String>, cure: impl Into<String>) -> Warning {
        Warning { code: self, subject: String::new(), evidence: evidence.into(), cure: cure.into() }
    }

    /// Returns a warning from the notice of a lower layer.
    #[doc(hidden)]
    pub fn of_notice(self, Notice { evidence, cure }: Notice) -> Warning {
        if cure.is_empty() { self.of_error(evidence) } else { self.with(evidence, cure) }
    }

    /// Returns a warning about an error of any origin, for which the daemon knows no special cure.
    pub fn of_error(self, evidence: impl Into<String>) -> Warning {
        self.with(evidence, "run pontoon doctor on that host, and read the log of its pontoond")
    }

    /// Returns a warning from a finding of `pontoon doctor`.
    pub fn of_finding(self, finding: Finding) -> Warning {
        self.with(finding.evidence, finding.cure).about(finding.subject)
    }
}

/// A problem that a node has found.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Warning {
    /// Kind.
    pub code: Code,
    /// Key of the affected object, for the task that ends the warning. May be empty.
    pub subject: String,
    /// Observation, with the names of the affected objects.
    pub evidence: String,
    /// Command or action that solves the problem.
    pub cure: String,
}

impl Warning {
    /// Sets the key of the affected object.
    pub fn about(self, subject: impl Into<String>) -> Self {
        Self { subject: subject.into(), ..self }
    }

    /// Returns the evidence and the cure as one text.
    pub fn text(&self) -> String {
        Problem::from(self.clone()).text()
    }
}

impl From<Warning> for Problem {
    fn from(Warning { code, evidence, cure, .. }: Warning) -> Self {
        Self { code: code.name().to_owned(), title: code.title().to_owned(), evidence, cure, ..Self::default() }
    }
}

/// Converts the warnings of one node, with [`MAX_OF_KIND`] of each kind and a line with the number of the others.
pub fn limited(warnings: Vec<Warning>) -> Vec<Problem> {
    let mut problems = Vec::new();

    for kind in warnings.chunk_by(|one, next| one.code == next.code) {
        problems.extend(kind.iter().take(MAX_OF_KIND).cloned().map(Problem::from));

        if let Some(first_omitted) = kind.get(MAX_OF_KIND) {
            let count = format!("{} more warnings of the same kind", kind.len() - MAX_OF_KIND);
            problems.push(first_omitted.code.with(count, "solve the listed ones, and the others appear").into());
        }
    }
    problems
}

/// Returns the verdict for the first problem through which the egress rules of a container may not hold.
#[doc(hidden)]
pub fn egress_failure(problems: &[Problem]) -> Option<Finding> {
    let codes = [Code::EgressUnfiltered, Code::EgressFilter, Code::EgressNames].map(Code::name);
    let Problem { node, evidence, cure, .. } =
        problems.iter().find(|problem| codes.contains(&problem.code.as_str()))?;

    let place = if node.is_empty() { String::new() } else { format!("on node {node}: ") };
    Some(Finding::failure(Check::Status, format!("{place}{evidence}"), cure))
}

/// Sets the cause of each problem that follows from another problem of its node.
pub fn link_causes(problems: &mut [Problem]) {
    for index in 0..problems.len() {
        let problem = &problems[index];
        let Some(code) = Code::ALL.iter().find(|code| code.name() == problem.code) else { continue };

        let is_present =
            |cause: &&Code| problems.iter().any(|other| other.node == problem.node && other.code == cause.name());
        let cause = code.causes().iter().find(is_present).copied().or_else(|| repeated_conflict(problem, problems));
        if let Some(cause) = cause {
            cause.name().clone_into(&mut problems[index].cause);
        }
    }
}

/// Returns the conflict behind a `sync_fails` that only repeats conflicts, for the alerts of earlier releases. The sync
/// loop lists its other failures last, and they must stay visible.
fn repeated_conflict(problem: &Problem, all: &[Problem]) -> Option<Code> {
    if problem.code != Code::SyncFails.name() {
        return None;
    }

    let is_last = |other: &&Problem| other.node == problem.node && problem.evidence.ends_with(&other.cure);
    let mut codes = ConflictKind::ALL.into_iter().map(Code::of_conflict);
    codes.find(|code| all.iter().filter(is_last).any(|other| other.code == code.name()))
}

/// Sets the cause of the broken paths of other nodes that this node has found too, from its own end.
pub fn link_other_ends(own: &[Warning], of_others: &mut [Problem]) {
    let code = Code::BrokenPath;
    let is_unreached = |node: &str| own.iter().any(|warning| warning.code == code && warning.subject == node);

    for problem in of_others.iter_mut().filter(|problem| problem.code == code.name() && is_unreached(&problem.node)) {
        code.name().clone_into(&mut problem.cause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::ineffective::idle_label_notices;
    use crate::containers::labels::keys::ALLOW_ROUTERS;
    use crate::tests::small_state;

    #[test]
    fn a_conflict_hides_no_other_failure_of_the_sync() {
        for (evidence, cause) in [("taken: remove it", "network_name_taken"), ("taken: remove it; cannot report", "")] {
            let warnings = [Code::SyncFails.of_error(evidence), Code::NetworkNameTaken.with("taken", "remove it")];
            let mut problems = warnings.map(Problem::from);

            link_causes(&mut problems);
            assert_eq!(problems.map(|problem| problem.cause), [cause, ""]);
        }
    }

    #[test]
    fn a_broken_path_shows_from_one_end_only() {
        let broken = || Code::BrokenPath.of_text("");
        let on = |node: &str, warning: Warning| Problem { node: node.to_owned(), ..warning.into() };
        let mut of_others = [on("h2", broken()), on("h3", broken()), on("h2", Code::Clock.of_text(""))];

        link_other_ends(&[broken().about("h2")], &mut of_others);
        assert_eq!(of_others.map(|problem| problem.cause), ["broken_path", "", ""]);
    }

    #[test]
    fn a_consequence_hides_only_behind_a_cause_on_its_own_node() {
        let on = |node: &str, code: Code| Problem { node: node.to_owned(), ..code.of_text("").into() };
        let mut problems =
            [on("", Code::WriteFails), on("h2", Code::WriteFails), on("", Code::TaskFails), on("", Code::NoLeader)];

        link_causes(&mut problems);
        assert_eq!(problems.map(|problem| problem.cause), ["no_leader", "", "", ""]);
    }

    #[test]
    fn many_warnings_of_one_kind_hide_no_other_kind() {
        let mut warnings = vec![Code::Service.of_text("service"); MAX_OF_KIND + 5];
        warnings.push(Code::Clock.with("late", "set it"));

        let texts: Vec<String> = limited(warnings).into_iter().map(|problem| problem.evidence).collect();
        assert_eq!(texts[MAX_OF_KIND - 1..], ["service", "5 more warnings of the same kind", "late"]);
    }

    #[test]
    fn each_code_has_a_short_title_an_evidence_and_a_cure() {
        for code in Code::ALL {
            let problem = Problem::from(code.of_text("a is full: b fails; free a; or move b"));
            assert_eq!(problem.title, code.title());
            assert!(problem.title.len() <= 52 && !problem.title.contains([':', ';', '.']), "{}", problem.title);
            assert_eq!([&problem.evidence, &problem.cure], ["a is full: b fails", "free a; or move b"]);
            assert_eq!(problem.text(), "a is full: b fails; free a; or move b");

            assert!(code.of_text("a is full").cure.contains("pontoon doctor"));
        }
    }

    #[test]
    fn a_semicolon_in_a_label_does_not_begin_the_cure() {
        let evidence = format!("the label {:?} is no rule", "web\"; db");
        let warning = Code::ContainerLabel.of_text(format!("{evidence}; mend the label"));

        assert_eq!(warning.evidence, evidence);
        assert_eq!(warning.cure, "mend the label");
    }

    #[test]
    fn a_semicolon_in_a_text_of_a_user_stays_in_the_evidence() {
        let mut state = small_state();
        let network = state.networks.values_mut().next().unwrap();
        network.labels.insert(ALLOW_ROUTERS.to_owned(), "yes; no".to_owned());
        let evidence = format!("label {ALLOW_ROUTERS}=yes; no of network {} has no effect", network.name);

        let warnings = Vec::from_iter(idle_label_notices(&state).map(|notice| Code::IdleLabel.of_notice(notice)));
        assert_eq!(warnings, [Code::IdleLabel.with(evidence, format!("use {ALLOW_ROUTERS}=true or false"))]);
    }

    #[test]
    fn a_notice_without_a_cure_gets_the_cure_of_an_error() {
        let notice = Notice::without_cure("a; b");

        assert_eq!(notice.to_string(), "a; b");
        assert_eq!(Code::HostSetup.of_notice(notice), Code::HostSetup.of_error("a; b"));
    }

    #[test]
    fn one_fault_shows_as_one_warning() {
        let days: [&[Code]; 7] = [
            &[Code::ContainerUnconnected, Code::ContainerHidden],
            &[Code::NoLeader, Code::NoTable, Code::SyncFails, Code::WriteFails],
            &[Code::NodeDown, Code::VoterSilent, Code::FragileMajority],
            &[Code::NodeSilent, Code::VoterSilent, Code::FragileMajority],
            &[Code::OldDataFolder, Code::VoterSilent, Code::FragileMajority],
            &[Code::DiskFull, Code::StateInMemory, Code::ReplicaStalled, Code::NoTable, Code::WriteFails],
            &[Code::CertificateEnds, Code::CertificateRejected, Code::NoLeader, Code::NodeDown, Code::WriteFails],
        ];

        for codes in days {
            let mut problems = Vec::from_iter(codes.iter().map(|code| Problem::from(code.of_text(""))));
            link_causes(&mut problems);

            problems.retain(|problem| problem.cause.is_empty());
            assert_eq!(Vec::from_iter(problems.iter().map(|problem| &problem.code)), [codes[0].name()]);
        }
    }

    /// In a circle, all warnings would hide each other.
    #[test]
    fn no_kind_follows_from_itself() {
        let mut causes = Code::ALL.to_vec();
        for _ in Code::ALL {
            causes = causes.iter().flat_map(|code| code.causes()).copied().collect();
            causes.sort_unstable();
            causes.dedup();
        }
        assert_eq!(causes, []);
    }

    /// Alerts depend on the codes, so the manual is the record that no code has changed.
    #[test]
    fn the_manual_lists_each_code() {
        let rows = include_str!("../../../../docs/warnings.md").lines().filter(|line| line.starts_with("| `"));
        let expected = Code::ALL.iter().map(|code| format!("| `{}` | {} |", code.name(), code.title()));

        assert_eq!(Vec::from_iter(rows), Vec::from_iter(expected));
    }

    #[test]
    fn a_backslash_outside_quotes_escapes_nothing() {
        assert_eq!(
            Code::HostSetup.of_text(r"no folder a\; create it"),
            Code::HostSetup.with(r"no folder a\", "create it")
        );
    }

    #[test]
    fn egress_rules_that_may_not_hold_are_a_failure() {
        let on = |node: &str, code: Code| Problem { node: node.to_owned(), ..code.with("open", "close it").into() };

        for (problem, evidence) in [
            (on("", Code::EgressUnfiltered), Some("open")),
            (on("", Code::EgressFilter), Some("open")),
            (on("h2", Code::EgressNames), Some("on node h2: open")),
            (on("", Code::EgressTableFull), None),
        ] {
            let expected = evidence.map(|evidence| Finding::failure(Check::Status, evidence, "close it"));
            assert_eq!(egress_failure(&[on("h3", Code::Clock), problem]), expected);
        }
    }
}

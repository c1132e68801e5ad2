//! Jobs of a store, and their dependencies.

use std::sync::Arc;

use super::StoreOptions;
use super::auth::certify::Certifier;
use super::auth::peer_keys::PeerKeys;
use super::contact::Contact;
use super::force_new_cluster::Founder;
use super::health::consistency::ConsistencyCheck;
use super::health::disk_space::DiskMonitor;
use super::health::stall::StallDetector;
use super::health::status::StatusReporter;
use super::lifecycle::Lifecycle;
use super::local::LocalNode;
use super::membership::handover::VoteHandover;
use super::membership::own::OwnMembership;
use super::membership::presence::Presence;
use super::membership::quorum::Quorum;
use super::membership::reachability::Reachability;
use super::membership::removal::MemberRemoval;
use super::membership::upkeep::MembershipUpkeep;
use super::membership::voter_probe::VoterProbe;
use super::observer::follow::ObserverFollower;
use super::observer::heartbeat::HeartbeatRelay;
use super::observer::sender::HeartbeatSender;
use super::read::Reader;
use super::role::RoleChange;
use super::rollback::detection::RollbackDetector;
use super::rollback::evidence::RollbackEvidence;
use super::write::forward::Forwarder;
use super::write::leader::LeaderWriter;
use super::write::propose::Proposer;
use super::write::route::WriteRoute;
use super::write::watermark::Watermark;
use crate::raft::channel::Channels;

/// All jobs of one store.
///
/// A job holds only jobs that were created before, so the jobs form no cycle and end with the store. Every job keeps
/// the data folder open through [`LocalNode`]. A task or a stream that can outlive the store must therefore hold a job
/// only weakly.
pub(crate) struct Jobs {
    pub(super) options: StoreOptions,
    pub(crate) local: Arc<LocalNode>,
    pub(crate) channels: Channels,
    pub(super) contact: Arc<Contact>,
    pub(crate) role: Arc<RoleChange>,
    pub(crate) lifecycle: Lifecycle,
    pub(super) founder: Founder,

    // Reads and writes.
    pub(crate) reader: Arc<Reader>,
    pub(crate) leader_writer: Arc<LeaderWriter>,
    pub(super) proposer: Arc<Proposer>,

    // Keys and certificates.
    pub(crate) keys: Arc<PeerKeys>,
    pub(crate) certifier: Certifier,

    // Membership.
    pub(super) voter_probe: Arc<VoterProbe>,
    pub(super) quorum: Arc<Quorum>,
    pub(super) upkeep: Arc<MembershipUpkeep>,
    pub(super) presence: Presence,
    pub(crate) removal: MemberRemoval,
    pub(super) handover: VoteHandover,
    pub(super) reachability: Reachability,

    // Rollbacks of the data folder.
    pub(crate) evidence: Arc<RollbackEvidence>,
    pub(super) rollback_detector: RollbackDetector,

    // Health.
    pub(crate) disk: DiskMonitor,
    pub(super) stall: Arc<StallDetector>,
    pub(super) consistency: ConsistencyCheck,
    pub(super) status: StatusReporter,

    // Observers.
    pub(crate) heartbeats: Arc<HeartbeatRelay>,
    pub(super) heartbeat_sender: HeartbeatSender,
    pub(super) follower: ObserverFollower,
}

impl Jobs {
    /// Creates the jobs. Starts no background task.
    pub(super) fn new(options: StoreOptions, local: LocalNode, channels: Channels) -> Self {
        let local = Arc::new(local);
        let contact = Arc::new(Contact::new(&options, &local, &channels));
        let role = Arc::new(RoleChange::new(&local, &channels));
        let keys = Arc::new(PeerKeys::new(&options, &local, &channels));
        let evidence = Arc::new(RollbackEvidence::new(&local, &keys));
        let voter_probe = Arc::new(VoterProbe::new(&local, &evidence));
        let reader = Arc::new(Reader::new(&contact, &voter_probe));

        let watermark = Arc::new(Watermark::default());
        let heartbeats = Arc::new(HeartbeatRelay::new(&options, &contact, &watermark));
        let disk = DiskMonitor::new(&options, &local);
        let stall = Arc::new(StallDetector::new(&options, &contact, &heartbeats));

        let forwarder = Arc::new(Forwarder::default());
        let leader_writer = Arc::new(LeaderWriter::new(&options, &contact, &reader, disk.space(), &watermark));
        let route = WriteRoute::new(&contact, &leader_writer, &forwarder);
        let proposer = Arc::new(Proposer::new(&options, route, &reader, &voter_probe, &role, &stall));

        let quorum = Arc::new(Quorum::new(&options, &contact, &heartbeats, &voter_probe));
        let own = Arc::new(OwnMembership::new(&options, &contact, &role));
        let upkeep = Arc::new(MembershipUpkeep::new(&options, &local, &reader, &leader_writer, &quorum, &own));

        Self {
            lifecycle: Lifecycle::new(&options, &local, &reader, &evidence),
            founder: Founder::new(&local, &reader),
            certifier: Certifier::new(&options, &local, &channels),
            presence: Presence::new(&options, &local, &heartbeats, &proposer),
            removal: MemberRemoval::new(&contact, &upkeep, &voter_probe),
            handover: VoteHandover::new(&local, &channels, &quorum, upkeep.change_lock()),
            reachability: Reachability::new(&options, &contact, &forwarder),
            rollback_detector: RollbackDetector::new(&options, &contact, &evidence, &reader, &role, &own),
            consistency: ConsistencyCheck::new(&options, &local, &channels),
            status: StatusReporter::new(&contact, &heartbeats, &stall, &evidence, disk.space(), &upkeep),
            heartbeat_sender: HeartbeatSender::new(&contact, &role),
            follower: ObserverFollower::new(&options, &local, &channels, disk.space()),
            options,
            local,
            channels,
            contact,
            role,
            reader,
            leader_writer,
            proposer,
            keys,
            voter_probe,
            quorum,
            upkeep,
            evidence,
            disk,
            stall,
            heartbeats,
        }
    }
}

//! Public items of earlier releases that have a new name or place. The test compiles only while the old paths work.

use std::any::TypeId;

use pontoon_node::plan;
use pontoon_store::model;

macro_rules! same {
    ($($old:ty = $new:ty;)*) => { $(assert_eq!(TypeId::of::<$old>(), TypeId::of::<$new>(), stringify!($old));)* };
}

#[test]
fn renamed_items_keep_their_old_paths() {
    same! {
        model::apply::Change = model::state::ObjectKey;
        model::apply::Observed = model::state::WatchedObject;
        model::object::Route = model::object::HostRoute;
        model::object::Written = model::object::EngineSpec;
        model::service::Service = model::service::HealthAndPorts;
        model::service::Health = model::container::Health;
        model::service::HealthAndPorts = model::container::HealthAndPorts;
        model::service::Protocol = model::port::Protocol;
        model::virtual_service::VirtualService = model::service::VirtualService;
        pontoon_store::Level = pontoon_store::DiskLevel;
        pontoon_store::Peer = pontoon_store::RaftPeer;
        pontoon_store::Standing = pontoon_store::RollbackStatus;
        pontoon_store::Standstill = pontoon_store::ReplicationStall;
        dyn pontoon_store::Witness = dyn pontoon_store::LastVoteRecord;
        plan::desired::Names = plan::desired::KernelNames;
        plan::doctor::ClusterPlace<'static> = plan::doctor::ClusterView<'static>;
        plan::doctor::Level = plan::doctor::Severity;
        plan::names::LocalNames = plan::dns::LocalNames;
        plan::object::Peer = plan::object::VethPeer;
        plan::object::Tunnel = plan::object::VxlanSettings;
    }
    assert_eq!(model::command::SERVICES, model::level::HEALTH);
    let _ = (pontoon_node::error::DaemonError::is_passing, plan::guard::guard, plan::guard::Set::ALL);
}

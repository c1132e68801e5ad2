//! The features of the daemon, and their one list (docs/decisions/features.md).
//!
//! A feature's folder has its state, its tasks, its files, its gRPC service and its warnings. Its decisions are in the
//! module of the same name in `pontoon_rules`, and its access to the kernel is in [`crate::kernel`].

pub(crate) mod diagnosis;
pub(crate) mod discovery;
pub(crate) mod dns;
pub(crate) mod egress;
pub(crate) mod encryption;
pub(crate) mod movable;
pub(crate) mod one_interface;
pub(crate) mod policy;
pub(crate) mod relay;
pub(crate) mod services;
pub(crate) mod single;
mod successors;

use std::sync::Arc;

use crate::config::Config;
use crate::engine::EngineFacts;
use crate::member::feature::{Feature, Features};

/// Returns all features. The gates of a start run in this order, and the status lists the warnings in this order.
pub(crate) fn all(config: &Config, engine: &Arc<EngineFacts>) -> Features {
    let egress = Arc::new(egress::Egress::new(config, engine.clone()));

    let list: Vec<Arc<dyn Feature>> = vec![
        // The role comes first: the other hosts must learn of a container together with its role.
        Arc::new(single::Single),
        Arc::new(services::holders::PortGate::default()),
        Arc::new(successors::Successors),
        Arc::new(policy::Policies::default()),
        // This gate begins the search for Docker's gateway port, which lasts 5 s. A gate that can hold Docker's `Join`
        // belongs above.
        egress.clone(),
        Arc::new(one_interface::OneInterface::new(config, engine.clone(), egress.clone())),
        Arc::new(dns::Dns::new(config, engine.clone(), egress)),
        Arc::new(diagnosis::Diagnosis::default()),
        Arc::new(encryption::Encryption::default()),
        Arc::new(relay::Relays),
        Arc::new(discovery::Discovery::new(engine.clone())),
        Arc::new(movable::Movables),
        Arc::new(services::Services::default()),
    ];
    Features(list.into())
}

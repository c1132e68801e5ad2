//! Owner of an endpoint: the program that has asked for the endpoint, and that decides when the endpoint ends.

use crate::command::CreateEndpoint;
use crate::object::Endpoint;

/// Owner of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// `pontoon attach`.
    Attach,
    /// The container engine of the endpoint's node.
    Engine,
}

impl Owner {
    fn of(engine_id: Option<&String>) -> Self {
        if engine_id.is_some() { Self::Engine } else { Self::Attach }
    }

    /// Returns whether the owner moves the interface into the sandbox. Otherwise the endpoint is placed from its creation.
    pub fn moves_interface(self) -> bool {
        self == Self::Engine
    }

    /// Returns whether the owner connects the sandbox to the outside over IPv4. Otherwise the gateway bridge does.
    pub fn gives_egress(self) -> bool {
        self == Self::Engine
    }

    /// Returns whether the sandbox has a resolver of the owner, whose queries the daemon answers.
    pub fn gets_dns(self) -> bool {
        self == Self::Engine
    }
}

impl Endpoint {
    /// Returns the owner.
    pub fn owner(&self) -> Owner {
        Owner::of(self.engine_id.as_ref())
    }
}

impl CreateEndpoint {
    /// Returns the owner of the new endpoint.
    pub fn owner(&self) -> Owner {
        Owner::of(self.engine_id.as_ref())
    }
}

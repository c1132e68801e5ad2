//! Owner of an endpoint: the program that has asked for the endpoint, and that decides when the endpoint ends.

use crate::command::CreateEndpoint;
use crate::object::{Endpoint, Sandbox};

/// Key of the host's own namespace. Unlike other keys, this key outlasts a reboot.
const HOST_KEY: &str = "host";

/// Owner of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// `pontoon attach`.
    Attach,
    /// A container engine of the endpoint's node: Docker, or a [`Runtime`].
    Engine,
    /// The daemon, for a [`crate::host_link::HostLink`].
    Host,
}

/// An engine that calls `pontoon` as a plugin. Unlike Docker, such an engine leaves the interfaces, the way out and the
/// ports of `-p` to the daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Runtime {
    /// Podman, through netavark.
    Podman,
    /// An engine that uses CNI, such as containerd or Nomad.
    Cni,
}

impl Runtime {
    /// Returns whether the engine tells a stop from a removal. Otherwise, a row ends with the stop.
    pub fn has_stopped_containers(self) -> bool {
        self == Self::Podman
    }
}

impl Owner {
    /// Returns the owner behind a plain write, or behind a row of an earlier release. Neither names its owner.
    fn implied_by(engine_id: Option<&String>, sandbox: Option<&Sandbox>) -> Self {
        match engine_id {
            Some(_) => Self::Engine,
            None if sandbox.is_some_and(Sandbox::is_host) => Self::Host,
            None => Self::Attach,
        }
    }

    /// Returns whether the owner moves the interface into the sandbox. Otherwise the endpoint is placed from its creation.
    pub fn moves_interface(self) -> bool {
        self == Self::Engine
    }

    /// Returns whether the owner connects the sandbox to the outside over IPv4. Otherwise the gateway bridge does.
    pub fn gives_egress(self) -> bool {
        self != Self::Attach
    }

    /// Returns whether the sandbox has a resolver of the owner, whose queries the daemon answers.
    pub fn gets_dns(self) -> bool {
        self == Self::Engine
    }
}

impl Sandbox {
    /// Returns the namespace in which the daemon runs.
    pub fn host() -> Self {
        Self { netns: "/proc/thread-self/ns/net".to_owned(), key: HOST_KEY.to_owned() }
    }

    /// Returns whether this is [`Self::host`].
    pub fn is_host(&self) -> bool {
        self.key == HOST_KEY
    }
}

impl Endpoint {
    /// Returns the owner.
    pub fn owner(&self) -> Owner {
        self.stored_owner.unwrap_or_else(|| Owner::implied_by(self.engine_id.as_ref(), self.sandbox()))
    }

    /// Returns whether the endpoint belongs to a container of Docker.
    pub fn is_of_docker(&self) -> bool {
        self.owner() == Owner::Engine && self.runtime.is_none()
    }

    /// Returns the name of the program that has asked for the endpoint, for a message.
    pub fn owner_name(&self) -> &'static str {
        match (self.owner(), self.runtime) {
            (Owner::Attach, _) => "pontoon attach",
            (Owner::Host, _) => "pontoond",
            (Owner::Engine, None) => "Docker",
            (Owner::Engine, Some(Runtime::Podman)) => "podman",
            (Owner::Engine, Some(Runtime::Cni)) => "CNI",
        }
    }

    /// Returns the program that has Docker's commands for the endpoint's container, if there is one.
    pub fn engine_program(&self) -> Option<&'static str> {
        match self.runtime {
            Some(Runtime::Podman) => Some("podman"),
            _ => self.is_of_docker().then_some("docker"),
        }
    }

    /// Returns whether the endpoint belongs into its node's table. A new table takes all endpoints of the engine, but
    /// those of `pontoon attach` from a plain write stay outside.
    pub fn is_row(&self) -> bool {
        self.stored_owner.is_some() || self.owner() == Owner::Engine
    }

    /// Returns whether the endpoint belongs to a host link.
    pub fn is_host(&self) -> bool {
        self.owner() == Owner::Host
    }
}

impl CreateEndpoint {
    /// Returns the owner of the new endpoint.
    pub fn owner(&self) -> Owner {
        Owner::implied_by(self.engine_id.as_ref(), self.sandbox.as_ref())
    }
}

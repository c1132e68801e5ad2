//! Address of the daemon.

use std::path::PathBuf;
use std::str::FromStr;
use std::{env, fmt};

use pontoon_proto::value::trimmed;

use crate::args::Global;
use crate::context::{self, Context, LOCAL_CONTEXT};
use crate::failure::Failure;

/// Default path of the admin socket.
const DEFAULT: &str = "/run/pontoon/pontoon.sock";

/// Address of the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Host {
    /// Absolute path of a unix socket on this host.
    Socket(PathBuf),
    /// Nodes of a remote cluster.
    Remote(Box<Context>),
}

impl Host {
    /// Returns the daemon's address. The sources, by priority: the options, the environment, the default context, this
    /// host.
    ///
    /// # Errors
    ///
    /// When the context does not exist, or the environment has an invalid address.
    pub(crate) fn of(global: &Global) -> Result<Self, Failure> {
        let environment =
            |name: &str| env::var(name).ok().map(|value| trimmed(&value).to_owned()).filter(|value| !value.is_empty());
        let host = match (&global.host, &global.context) {
            (None, None) => environment("PONTOON_HOST").map(|text| text.parse()).transpose(),
            (host, _) => Ok(host.clone()),
        };
        let host = host.map_err(|error| {
            Failure::local("LOCAL", format!("invalid PONTOON_HOST: {error}"), "correct the variable, or use --host")
        })?;
        if let Some(host) = host {
            return Ok(host);
        }
        let name = match global.context.clone().or_else(|| environment("PONTOON_CONTEXT")) {
            Some(name) => Some(name).filter(|name| name != LOCAL_CONTEXT),
            None => context::current()?,
        };
        match name {
            Some(name) => Ok(Self::Remote(Context::named(&name)?.into())),
            None => Ok(Self::Socket(PathBuf::from(DEFAULT))),
        }
    }
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix("unix://").or(text.starts_with('/').then_some(text)) {
            Some(path) if path.starts_with('/') && path.len() > 1 => Ok(Self::Socket(PathBuf::from(path))),
            Some(_) => Err(format!("the path must be absolute, as in unix://{DEFAULT}")),
            None => Err(format!("only unix:///PATH is supported, as in unix://{DEFAULT}")),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(path) => write!(f, "unix://{}", path.display()),
            Self::Remote(context) => write!(f, "{} (context {})", context.file.addresses.join(", "), context.name),
        }
    }
}

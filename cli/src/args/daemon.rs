//! Choice of the daemon.

use std::env;
use std::path::PathBuf;

use pontoon_proto::value::trimmed;

use super::Global;
use crate::context::{self, Context, LOCAL_CONTEXT};
use crate::failure::Failure;
use crate::host::{DEFAULT, Host};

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

//! Choice of the daemon.

use std::env;
use std::path::PathBuf;

use pontoon_proto::value::trimmed;

use super::Global;
use crate::context::{self, LOCAL_CONTEXT};
use crate::failure::Failure;
use crate::host::{Context, DEFAULT, Host};

impl Host {
    /// Returns the daemon's address. The sources, by priority: the options, the environment, the default context, this
    /// host.
    ///
    /// # Errors
    ///
    /// When the context does not exist, or the environment has an invalid address.
    pub(crate) fn of(global: &Global) -> Result<Self, Failure> {
        if let Some(host) = &global.host {
            return Ok(host.clone());
        }
        if global.context.is_none()
            && let Some(host) = Self::of_variable()?
        {
            return Ok(host);
        }

        let name = match global.context.clone().or_else(|| variable("PONTOON_CONTEXT")) {
            Some(name) if name == LOCAL_CONTEXT => None,
            Some(name) => Some(name),
            None => context::current()?,
        };
        match name {
            Some(name) => Ok(Self::Remote(Context::named(&name)?.into())),
            None => Ok(Self::Socket(PathBuf::from(DEFAULT))),
        }
    }

    /// Returns the socket that `PONTOON_HOST` names.
    ///
    /// # Errors
    ///
    /// When the address is invalid.
    pub(crate) fn of_variable() -> Result<Option<Self>, Failure> {
        variable("PONTOON_HOST").map(|text| text.parse()).transpose().map_err(|error: String| {
            Failure::local("LOCAL", format!("invalid PONTOON_HOST: {error}"), "correct the variable, or use --host")
        })
    }
}

/// Returns the trimmed value of an environment variable. A blank variable counts as unset.
fn variable(name: &str) -> Option<String> {
    let value = env::var(name).ok()?;
    let value = trimmed(&value);
    (!value.is_empty()).then(|| value.to_owned())
}

//! `pontoon attach` and `detach`.

use std::path::{self, Path};

use pontoon_proto::v1::{AttachRequest, DetachRequest};

use super::repeat::Creation;
use crate::args::{AttachArgs, DetachArgs, map};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session, Symbol};

pub(super) async fn attach(args: &AttachArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    session.require(&[Symbol("AttachRequest.labels").needed_by("--label", !args.labels.is_empty())]).await?;
    let request = AttachRequest {
        network: args.network.clone(),
        netns: absolute(args.netns.as_deref())?,
        pid: args.pid.unwrap_or_default(),
        name: args.name.clone().unwrap_or_default(),
        addresses: args.addresses.clone(),
        mac: args.mac.clone().unwrap_or_default(),
        ifname: args.ifname.clone().unwrap_or_default(),
        aliases: args.aliases.clone(),
        labels: map(&args.labels),
    };
    let waiting = format!("attaching to network {}", args.network);
    let creation = Creation { session, output, option: args.repeat };
    let send = async |request| session.endpoints().attach(request).await;
    let answer = creation.call(Kind::WORK, &waiting, request, send).await?;
    output.warnings(&answer.warnings);
    output.message(&answer, || render::endpoint::attached(&answer))
}

pub(super) async fn detach(args: &DetachArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = DetachRequest {
        network: args.network.clone().unwrap_or_default(),
        netns: absolute(args.netns.as_deref())?,
        pid: args.pid.unwrap_or_default(),
        name: args.name.clone().unwrap_or_default(),
    };
    let answer = session.call(Kind::WORK, "detaching", session.endpoints().detach(request)).await?;
    output.message(&answer, || render::endpoint::detached(&answer))
}

/// Makes the path absolute, because the daemon has another working directory. A name of `ip netns` is enough.
fn absolute(netns: Option<&str>) -> Result<String, Failure> {
    let Some(netns) = netns else { return Ok(String::new()) };
    let named = Path::new("/run/netns").join(netns);

    // `detach` can name a namespace that is gone.
    let is_name = !Path::new(netns).is_file() && (named.exists() || !netns.contains('/'));
    let path = path::absolute(if is_name { &named } else { Path::new(netns) }).map_err(|error| {
        let message = format!("cannot convert {netns} to an absolute path: {error}");
        Failure::local("LOCAL", message, "use an absolute path with --netns")
    })?;
    Ok(path.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_deleted_namespace_is_no_relative_path() {
        assert_eq!(absolute(Some("deleted-namespace")).ok().as_deref(), Some("/run/netns/deleted-namespace"));
    }
}

//! `pontoon attach` and `detach`.

use std::path::{self, Path};

use pontoon_proto::v1::{AttachRequest, DetachRequest};

use super::repeat::Creation;
use crate::args::{AttachArgs, DetachArgs, map};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session, Symbol};

/// Folder with the namespaces of `ip netns`.
const NAMED: &str = "/run/netns";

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
    let send = async |netns: String| {
        let request = DetachRequest {
            network: args.network.clone().unwrap_or_default(),
            netns,
            pid: args.pid.unwrap_or_default(),
            name: args.name.clone().unwrap_or_default(),
        };
        session.call(Kind::WORK, "detaching", session.endpoints().detach(request)).await
    };

    // After the deletion of a namespace, only the daemon can tell whether a word was a file or a name of `ip netns`.
    let deleted = args.netns.as_deref().filter(|netns| !netns.contains('/') && !Path::new(netns).exists());
    let answer = match (send(absolute(args.netns.as_deref())?).await, deleted) {
        (Err(failure), Some(name)) if failure.reason == "ENDPOINT_NOT_FOUND" => send(format!("{NAMED}/{name}")).await?,
        (answer, _) => answer?,
    };
    output.message(&answer, || render::endpoint::detached(&answer))
}

/// Makes the path absolute, because the daemon has another working directory. A name of `ip netns` is enough.
fn absolute(netns: Option<&str>) -> Result<String, Failure> {
    let Some(netns) = netns else { return Ok(String::new()) };
    let named = Path::new(NAMED).join(netns);
    let is_name = !Path::new(netns).is_file() && named.exists();
    let path = path::absolute(if is_name { &named } else { Path::new(netns) }).map_err(|error| {
        let message = format!("cannot convert {netns} to an absolute path: {error}");
        Failure::local("LOCAL", message, "use an absolute path with --netns")
    })?;
    Ok(path.to_string_lossy().into_owned())
}

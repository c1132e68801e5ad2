//! Labels that Docker Compose gives to containers and networks.

use pontoon_model::id::NodeId;
use pontoon_model::object::{Endpoint, Labels};
use pontoon_model::state::State;

/// Start of all these labels.
pub(crate) const PREFIX: &str = "com.docker.compose.";
/// Name of the project.
pub(crate) const PROJECT: &str = "com.docker.compose.project";
/// Name of a container's service in the compose file.
pub const SERVICE: &str = "com.docker.compose.service";
/// Marks a container of `compose run`.
pub(crate) const ONE_OFF: &str = "com.docker.compose.oneoff";
/// Marks the container of a hook, such as `pre_start`. It has the aliases of its service, and since Compose 5.6 also
/// the service's labels.
pub(crate) const HOOK: &str = "com.docker.compose.hook";

/// Returns the Compose project of a container or a network.
#[doc(hidden)]
pub fn project(labels: &Labels) -> Option<&str> {
    labels.get(PROJECT).map(String::as_str)
}

/// Returns a container's service as `PROJECT/SERVICE`. Each part is cut to 64 characters.
pub fn group(labels: &Labels) -> Option<String> {
    Some(format!("{:.64}/{:.64}", project(labels)?, labels.get(SERVICE)?))
}

/// Returns a container's name without the prefix that Compose uses during a recreation: the short id of the old
/// container. Compose 1 gives the prefix to the old container, and later versions give it to the new one.
pub(crate) fn lasting_name(name: &str) -> &str {
    let is_short_id =
        |text: &str| text.len() == Endpoint::SHORT_ID && text.bytes().all(|byte| byte.is_ascii_hexdigit());

    match name.split_once('_') {
        Some((prefix, rest)) if is_short_id(prefix) && !rest.is_empty() => rest,
        _ => name,
    }
}

/// Returns the name of the container that a new container of node `me` replaces under another name, as after a change
/// of `container_name`. `temporary` is the new container's first name. A name with a reserved address stands for itself.
pub fn renamed_predecessor(state: &State, me: NodeId, temporary: &str) -> Option<String> {
    let name = lasting_name(temporary);
    let short_id = temporary.strip_suffix(name)?.strip_suffix('_')?;

    let is_replaced = |own: &&Endpoint| own.container_id.as_ref().is_some_and(|id| id.starts_with(short_id));
    let old = lasting_name(&state.containers_of_node(me).find(is_replaced)?.name);

    let is_reserved = |name: &str| state.networks.keys().any(|network| state.has_reservation(*network, name));
    (old != name && !is_reserved(old) && !is_reserved(name)).then(|| old.to_owned())
}

/// Returns a name such as `shop-app-3` without the number of the replica. Other names stay whole.
pub(crate) fn without_number(name: &str) -> &str {
    const SEPARATORS: [char; 2] = ['-', '_'];

    match name.rsplit_once(SEPARATORS) {
        Some((service, number)) if service.contains(SEPARATORS) && number.parse::<u32>().is_ok() => service,
        _ => name,
    }
}

/// Returns whether a container comes from `compose run`. It has the labels of its service, but another job.
pub(crate) fn is_one_off(labels: &Labels) -> bool {
    labels.get(ONE_OFF).is_some_and(|value| value == "True")
}

/// Returns whether a container runs a hook of its service.
pub(crate) fn is_hook(labels: &Labels) -> bool {
    labels.contains_key(HOOK)
}

/// Returns whether no client is meant to reach a container: a hook, or a one-off without the name of its service.
/// `compose run --use-aliases` gives a one-off that name.
pub(crate) fn is_job(aliases: &[String], labels: &Labels) -> bool {
    let is_alias = |name: &String| aliases.iter().any(|alias| alias.eq_ignore_ascii_case(name));
    is_hook(labels) || (is_one_off(labels) && !labels.get(SERVICE).is_some_and(is_alias))
}

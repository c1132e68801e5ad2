//! The images of the containers in a view. A view knows only their ids, and the names that the containers have used.

use std::collections::BTreeSet;

use pontoon_model::discovery::ListedContainer;

use super::error::ApiError;
use super::view::View;

/// An image of a visible container.
pub(super) struct Image<'a> {
    pub(super) id: &'a str,
    /// Names with a tag, such as `nginx:latest`.
    pub(super) tags: BTreeSet<String>,
}

/// Finds an image by its name, or else by the beginning of its id.
pub(super) fn find<'a>(view: &'a View, wanted: &str) -> Result<Image<'a>, ApiError> {
    let containers = || view.containers.iter().map(|container| container.listed());
    let not_found = || ApiError::new(ApiError::NOT_FOUND, format!("No such image: {wanted}"));

    let named = containers().find(|container| has_name(container, wanted));
    let found = named.or_else(|| containers().find(|container| has_id(container, wanted))).ok_or_else(not_found)?;

    let users = containers().filter(|container| container.image_id == found.image_id && !container.image.is_empty());
    let tagged = users.filter(|container| !container.image.contains('@') && !has_id(container, &container.image));
    Ok(Image { id: &found.image_id, tags: tagged.map(|container| usual_name(&container.image)).collect() })
}

/// Returns the ids of the images with this name or id. Hosts can have different images under one name.
pub(super) fn ids<'a>(view: &'a View, wanted: &'a str) -> impl Iterator<Item = &'a String> {
    let containers = view.containers.iter().map(|container| container.listed());
    containers.filter(move |found| has_name(found, wanted) || has_id(found, wanted)).map(|found| &found.image_id)
}

fn has_name(container: &ListedContainer, wanted: &str) -> bool {
    usual_name(&container.image) == usual_name(wanted)
}

fn has_id(container: &ListedContainer, wanted: &str) -> bool {
    let wanted = wanted.trim_start_matches("sha256:");
    !wanted.is_empty() && container.image_id.trim_start_matches("sha256:").starts_with(wanted)
}

/// Returns the name of an image as Docker shows it: without the default registry, and with a tag or a digest.
fn usual_name(name: &str) -> String {
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    let name = name.strip_prefix("library/").unwrap_or(name);

    // A registry can have a port.
    let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    if has_tag { name.to_owned() } else { format!("{name}:latest") }
}

//! `pontoon address`.

use pontoon_proto::v1::{AddressView, MovableAddress};

use super::{Listing, list as join, quoted, unique_names};
use crate::args::lists;

/// Returns the name of a movable address.
pub(crate) fn name(view: &AddressView) -> &str {
    view.address.as_ref().map_or("", |address| &address.name)
}

/// Returns a unique name for each movable address.
pub(crate) fn names(addresses: &[AddressView]) -> Vec<String> {
    unique_names(addresses, |view| (name(view), &view.network_name))
}

/// Formats all movable addresses.
pub(crate) fn list(addresses: &[AddressView]) -> Listing {
    let rows = addresses.iter().map(|view| {
        let address = view.address.clone().unwrap_or_default();
        let selector = selector(&address);
        [
            address.id.to_string(),
            address.name,
            quoted(&view.network_name),
            join(&address.addresses),
            selector,
            view.selected.len().to_string(),
            join(&view.holders),
        ]
    });
    Listing::new(lists::ADDRESSES, rows, names(addresses))
}

/// Describes the containers that may take an address.
pub(super) fn selector(address: &MovableAddress) -> String {
    if address.declared { "label pontoon.movable".to_owned() } else { join(&address.selector) }
}

//! Encodes and decodes the tables, with the formats of `node/src/member/containers/file.rs`.

use std::sync::Arc;

use anyhow::Result;
use pontoon_proto::v1;
use pontoon_rules::containers::table::Table;
use pontoon_rules::engine::networks::NetworkTable;
use pontoon_store::model::id::NodeId;

/// Returns the table that a daemon reads after it has written the changes from `old` to `new`.
pub(super) fn reload_table(old: &Table, new: &Table, node: NodeId) -> Result<Table> {
    let mut read = old.clone();
    read.holdings.retain(|network, _| new.holdings.contains_key(network));

    for (network, holding) in new.holdings.iter().filter(|(id, holding)| old.holdings.get(id) != Some(holding)) {
        let stored = Arc::make_mut(read.holdings.entry(*network).or_default());
        let changes = v1::ReportContainers::from(&holding.changes_since(stored, *network, node));

        stored.apply(changes.try_into()?);
        stored.stock = serde_json::from_slice(&serde_json::to_vec(&holding.stock)?)?;
    }
    Ok(read)
}

/// Returns the rows that a daemon reads after it has written `rows`.
pub(super) fn reload_rows(rows: &NetworkTable) -> Result<NetworkTable> {
    let mut read = NetworkTable::default();
    for (key, row) in rows.changes_since(&NetworkTable::default()) {
        read.apply(key.to_owned(), serde_json::from_slice(&serde_json::to_vec(&row)?)?);
    }
    Ok(read)
}

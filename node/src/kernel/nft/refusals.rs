//! Reads the counters and the refusals that the rules of the guard table record.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::dataplane::nft::{Family, Value};
use pontoon_rules::features::policy::{EXCUSED, REFUSAL_LIFE, REFUSAL_SETS, Refusal, RefusalKey};
use pontoon_store::model::id::Mac;
use pontoon_store::model::time::{Timestamp, millis};

use super::elements::{Edit, messages};
use super::failed;
use super::listing::{counters, elements, key_of, nested, packets_of};
use super::socket::{Get, Netfilter, number};
use crate::kernel::uapi::NFTA_SET_ELEM_EXPIRATION;
use crate::kernel::{KernelError, in_overlay};

/// Socket in our namespace.
pub(crate) struct GuardReader {
    socket: Netfilter,
    table: String,
}

impl GuardReader {
    pub(crate) fn open(names: &KernelNames) -> Result<Self, KernelError> {
        Ok(Self { socket: in_overlay(names, Netfilter::open)?, table: names.table() })
    }

    /// Returns the packets of each counter.
    pub(crate) fn counters(&mut self) -> Result<BTreeMap<String, u64>, KernelError> {
        counters(&mut self.socket, Family::Bridge, &self.table).map_err(failed("read the guard's counters"))
    }

    /// Keeps a client's probes out of the records of an audit, for some seconds.
    pub(crate) fn excuse(&mut self, client: Mac) -> Result<(), KernelError> {
        let element = EXCUSED.element([Value::Mac(client)]);
        // Only a new element gets the full time, and only an existing element can be deleted.
        let add = Edit::Add { element: &element, value: None };
        let edits = [add, Edit::Remove { element: &element }, add];

        self.socket.commit(Family::Bridge, messages(&self.table, &edits)).map_err(failed("excuse a probe"))
    }

    /// Returns the refused connections that the sets of the guard still have.
    pub(crate) fn refusals(&mut self, now: Timestamp) -> Result<Vec<(RefusalKey, Refusal)>, KernelError> {
        let mut found = BTreeMap::new();
        for set in REFUSAL_SETS {
            let answers = self
                .socket
                .list(Get::Element, Family::Bridge, &self.table, Some(set.name))
                .map_err(failed("list the refused connections"))?;

            for element in elements(&answers) {
                let Some(key) = RefusalKey::decode(&key_of(element)) else { continue };
                // The listing of a growing set can repeat an element.
                found.insert(key, Refusal { packets: packets_of(element), last: last_refused(element, now) });
            }
        }
        Ok(found.into_iter().collect())
    }
}

/// Returns the time of the latest refusal. Each refusal gives its element the full lifetime again.
pub(super) fn last_refused(element: &[u8], now: Timestamp) -> Timestamp {
    let remaining = Duration::from_millis(number(nested(element, &[NFTA_SET_ELEM_EXPIRATION]).unwrap_or_default()));
    let age = REFUSAL_LIFE.saturating_sub(remaining);
    Timestamp(now.0.saturating_sub(millis(age)))
}

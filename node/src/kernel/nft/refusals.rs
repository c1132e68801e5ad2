//! Reads the counters and the refusals that the rules of the guard table record.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_rules::desired::KernelNames;
use pontoon_rules::nft::{Family, Value};
use pontoon_rules::policy::{EXCUSED, REFUSAL_LIFE, REFUSAL_SETS, Refusal, RefusalKey};
use pontoon_store::model::id::Mac;
use pontoon_store::model::time::{Timestamp, millis};

use super::elements::messages;
use super::failed;
use super::listing::{counters, elements, key_of, nested, packets_of};
use super::socket::{Get, Netfilter, number};
use crate::kernel::{KernelError, in_overlay};

/// NFTA_SET_ELEM_EXPIRATION: the time that an element has left, in milliseconds.
const EXPIRATION: u16 = 5;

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
        let edits = [Some(&None), None, Some(&None)].map(|value| (&element, value));

        self.socket.commit(Family::Bridge, messages(&self.table, &edits)).map_err(failed("excuse a probe"))
    }

    pub(crate) fn refusals(&mut self, now: Timestamp) -> Result<Vec<(RefusalKey, Refusal)>, KernelError> {
        let mut found = BTreeMap::new();
        for set in REFUSAL_SETS {
            let answers = self.socket.list(Get::Element, Family::Bridge, &self.table, Some(set.name));
            for element in elements(&answers.map_err(failed("list the refused connections"))?) {
                let left = Duration::from_millis(number(nested(element, &[EXPIRATION]).unwrap_or_default()));
                let last = Timestamp(now.0.saturating_sub(millis(REFUSAL_LIFE.saturating_sub(left))));
                // The listing of a growing set can repeat an element.
                found.extend(
                    RefusalKey::decode(&key_of(element))
                        .map(|key| (key, Refusal { packets: packets_of(element), last })),
                );
            }
        }
        Ok(found.into_iter().collect())
    }
}

//! Turns a guard with elements as text into a table.

use std::fmt;

use crate::dataplane::nft::{self, Table, Type, Value};
use crate::dataplane::object::{Guard, GuardSet};

impl GuardSet {
    /// All sets.
    pub const ALL: [Self; 10] = {
        use GuardSet::{Interfaces, Leased4, Leased6, Networks, Own4, Own6, OwnTargets, Routers, Stations, Targets};
        [Interfaces, Networks, Routers, Stations, Own4, Own6, Leased4, Leased6, OwnTargets, Targets]
    };

    /// Returns the name in the table.
    pub fn name(self) -> &'static str {
        let set: nft::Set = match self {
            Self::Interfaces => super::DISPATCH,
            Self::Networks => super::NETWORKS,
            Self::Routers => super::ROUTERS,
            Self::Stations => super::STATIONS,
            Self::Own4 => super::OWN4,
            Self::Own6 => super::OWN6,
            Self::Leased4 => super::LEASED4,
            Self::Leased6 => super::LEASED6,
            Self::OwnTargets => super::OWN_TARGETS,
            Self::Targets => super::TARGETS,
        };
        set.name
    }
}

impl Guard {
    /// Returns the same table. `with_targets`: see [`super::table`]. `None`: an element is malformed.
    pub fn table(&self, with_targets: bool) -> Option<Table> {
        let mut table = Table { altered: self.altered.clone(), ..super::table(with_targets) };

        for (set, parts) in &self.elements {
            let set = *table.sets.iter().find(|known| known.name == set.name())?;

            // In a map, the last part is the value.
            let types = set.key.iter().chain(&set.value);
            let mut key = types.zip(parts).map(|(kind, text)| parse(*kind, text)).collect::<Option<Vec<_>>>()?;
            let value = if set.value.is_some() { key.pop() } else { None };

            table.elements.insert(set.element(key), value);
        }
        Some(table)
    }
}

fn parse(kind: Type, text: &str) -> Option<Value> {
    match kind {
        Type::Ifname => Some(Value::Ifname(text.to_owned())),
        Type::Verdict => Some(Value::Goto(text.to_owned())),
        Type::Mac => text.parse().ok().map(Value::Mac),
        Type::Mark => text.parse().ok().map(Value::Mark),
        _ => text.parse().ok().map(Value::Address),
    }
}

impl fmt::Display for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.table(true).unwrap_or_else(|| super::table(true)).fmt(f)
    }
}

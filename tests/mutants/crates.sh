#!/usr/bin/env bash
# Copies the pure folders and their tests into a small workspace in the folder $1. The files keep their paths. A mutant
# compiles there in seconds, because the workspace has no Raft, gRPC or netlink.
set -euo pipefail

copy=$(realpath -m "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

# Prints the type, trait or constant $2 of the file $1, with its derives and its `impl` blocks.
item() {
  awk -v start="^(pub (struct|enum|trait|const)|impl|impl .* for) $2[ :]" '
    $0 ~ start { inside = 1; if (previous ~ /^#\[derive/) print previous }
    inside { print; if (/^}|^pub.*;$/) inside = 0 }
    { previous = $0 }' "$1"
}

# Prints the manifest of the crate $1. The other arguments are the dependencies.
manifest() {
  printf '[package]\nname = "pontoon-%s"\nversion.workspace = true\nedition.workspace = true\n' "$1"
  printf '[features]\ndefault = ["fixtures"]\nfixtures = []\n[dependencies]\n'
  for dependency in "${@:2}"; do printf '%s.workspace = true\n' "$dependency"; done
}

rm -rf "$copy"/{proto,store,node}
mkdir -p "$copy"/{proto,store,node}/src
cp -r --parents Cargo.lock rust-toolchain.toml proto/src/value.rs store/src/model node/src/plan node/src/kernel/memory.rs "$copy"
manifest proto jiff thiserror >"$copy/proto/Cargo.toml"
manifest store data-encoding ipnet jiff thiserror >"$copy/store/Cargo.toml"
manifest node ipnet parking_lot pontoon-proto pontoon-store proptest thiserror >"$copy/node/Cargo.toml"

cat >"$copy/Cargo.toml" <<END
$(sed -e 's/^members = .*/members = ["proto", "store", "node"]/' -e '/^ipnet/s/"serde"//' -e '/^\[profile/,$d' Cargo.toml)
[profile.dev]
debug = false
END

item proto/src/lib.rs 'DEFAULT_[A-Z]*_PORT' >"$copy/proto/src/lib.rs"
echo 'pub mod value;' >>"$copy/proto/src/lib.rs"

cat >"$copy/store/src/lib.rs" <<END
pub mod model;
use model::{log_index::LogIndex, time::Timestamp};
use std::{fmt, time::Duration};
$(item store/src/lib.rs MAX_COMMAND_BYTES)
$(item store/src/store/hearing.rs Standstill)
pub mod tasks {
    use super::*;
    $(item store/src/tasks.rs 'Task(State|Report)')
}
// Two tests of the model measure encoded values. Debug texts replace the codec, which needs the generated messages.
#[cfg(test)]
mod codec {
    use crate::model::{apply::Change, entry::Entry, state::State};
    pub fn encode_entry(entry: &Entry) -> String { format!("{entry:?}") }
    impl State {
        pub fn object_bytes(&self, change: &Change) -> Option<String> {
            match change {
                Change::Node(id) => Some(format!("{:?}", self.nodes.get(id)?)),
                Change::Answer(node, seq) => Some(format!("{:?}", self.sessions.get(node)?.answers.get(seq)?)),
                _ => None,
            }
        }
    }
}
END

cat >"$copy/node/src/lib.rs" <<END
pub mod plan;
#[cfg(test)]
mod kernel {
    pub mod memory;
    use crate::plan::{desired::*, diff::*, observed::*};
    use std::net::IpAddr;
    $(item node/src/kernel/mod.rs '(Effect|Kernel)')
    #[derive(Debug, thiserror::Error)]
    pub enum KernelError { #[error("{0}")] Impossible(String) }
}
END

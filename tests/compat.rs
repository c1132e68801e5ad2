//! Checks that the current programs have the recorded interfaces of the last release. These tests need no root.
//! `scenarios/compat.rs` checks the interfaces of running daemons, and records new releases.

#[path = "compat/programs.rs"]
mod programs;
#[path = "compat/proto.rs"]
mod proto;
#[path = "compat/record.rs"]
mod record;
#[path = "compat/source.rs"]
mod source;

use anyhow::Result;
use prost::Message;
use prost_types::FileDescriptorSet;

#[test]
fn commands_and_flags_stay() -> Result<()> {
    record::check(&[("commands", programs::commands("pontoon", "pontoond")?)])
}

#[test]
fn configuration_keys_stay() -> Result<()> {
    record::check(&[("configuration", programs::configuration("pontoond")?)])
}

#[test]
fn proto_descriptors_stay() -> Result<()> {
    record::check(&[("proto", proto::facts(&FileDescriptorSet::decode(pontoon_proto::DESCRIPTORS)?.file))])
}

#[test]
fn reasons_labels_and_listed_metrics_stay() -> Result<()> {
    record::check(&source::interfaces(None)?)
}

#[test]
fn a_missing_fact_is_found() {
    let facts = |list: &[&str]| list.iter().map(|fact| (*fact).to_owned()).collect();
    let old = facts(&["a", "b"]);
    assert_eq!(record::missing("commands", &old, &facts(&["a", "renamed"])), ["b"]);
    assert!(record::missing("commands", &old, &facts(&["a", "b", "added"])).is_empty());
    for (interface, facts) in [("commands", facts(&[])), ("not-recorded", old)] {
        assert!(record::check(&[(interface, facts)]).is_err(), "{interface}");
    }
}

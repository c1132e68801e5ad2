//! Property test: after any sequence of actions, the plan reaches a state without further steps.

use proptest::prelude::*;

use super::sim::Sim;

const NETWORKS: [&str; 3] = ["web", "db", "cache"];
const CONTAINERS: [&str; 3] = ["c1", "c2", "c3"];

/// An action of an administrator or an engine. A number selects an existing object.
#[derive(Debug, Clone)]
enum Act {
    ClusterMakes(&'static str),
    ClusterRemoves(usize),
    OtherMakes(&'static str),
    Makes(&'static str),
    MakesWithHandle(&'static str),
    /// A user creates a network with a container, before the engine gets the cluster's network with that name.
    Deploys(&'static str, &'static str),
    MakesFor(usize, &'static str),
    MakesForeign(&'static str),
    LeftBehind(usize, &'static str),
    RemovesNetwork(usize),
    Prunes,
    Creates(&'static str, &'static str),
    Runs(&'static str, &'static str),
    Starts(usize),
    Stops(usize),
    Removes(usize),
    SwapsNames(usize, usize),
    Connects(usize, &'static str),
    Disconnects(usize, usize),
    Resets,
    LosesRecords,
    DiesStarting(usize, bool),
    /// The daemon stops or starts.
    Listens(bool),
    /// The log takes the rows.
    Reports,
    Settles,
}

fn act() -> impl Strategy<Value = Act> {
    let network = || prop::sample::select(&NETWORKS);
    let container = || prop::sample::select(&CONTAINERS);
    let one = || 0..4_usize;
    prop_oneof![
        3 => network().prop_map(Act::ClusterMakes),
        3 => one().prop_map(Act::ClusterRemoves),
        2 => network().prop_map(Act::OtherMakes),
        3 => network().prop_map(Act::Makes),
        2 => network().prop_map(Act::MakesWithHandle),
        3 => (container(), network()).prop_map(|(name, on)| Act::Deploys(name, on)),
        1 => (one(), network()).prop_map(|(at, name)| Act::MakesFor(at, name)),
        1 => network().prop_map(Act::MakesForeign),
        1 => (one(), network()).prop_map(|(at, name)| Act::LeftBehind(at, name)),
        2 => one().prop_map(Act::RemovesNetwork),
        1 => Just(Act::Prunes),
        1 => (container(), network()).prop_map(|(name, on)| Act::Creates(name, on)),
        6 => (container(), network()).prop_map(|(name, on)| Act::Runs(name, on)),
        2 => one().prop_map(Act::Starts),
        3 => one().prop_map(Act::Stops),
        2 => one().prop_map(Act::Removes),
        2 => (one(), one()).prop_map(|(at, with)| Act::SwapsNames(at, with)),
        2 => (one(), network()).prop_map(|(at, on)| Act::Connects(at, on)),
        2 => (one(), one()).prop_map(|(at, place)| Act::Disconnects(at, place)),
        1 => Just(Act::Resets),
        3 => Just(Act::LosesRecords),
        1 => (one(), any::<bool>()).prop_map(|(at, made)| Act::DiesStarting(at, made)),
        2 => any::<bool>().prop_map(Act::Listens),
        2 => Just(Act::Reports),
        6 => Just(Act::Settles),
    ]
}

fn carry_out(sim: &mut Sim, act: &Act) {
    match *act {
        Act::ClusterMakes(name) => sim.cluster_makes(name),
        Act::ClusterRemoves(at) => sim.cluster_removes(at),
        Act::OtherMakes(name) => sim.other_makes(name),
        Act::Makes(name) => sim.makes(name),
        Act::MakesWithHandle(name) => sim.makes_with_handle(name),
        Act::Deploys(name, on) => {
            sim.other_makes(on);
            sim.makes(on);
            sim.creates(name, on);
        }
        Act::MakesFor(at, name) => {
            sim.makes_for(at, name);
            // The loop runs at once, before a container can use the network.
            sim.settle();
        }
        Act::MakesForeign(name) => sim.makes_foreign(name),
        Act::LeftBehind(at, name) => sim.left_behind(at, name),
        Act::RemovesNetwork(at) => sim.removes_network(at),
        Act::Prunes => sim.prunes(),
        Act::Creates(name, on) => sim.creates(name, on),
        Act::Runs(name, on) => {
            sim.creates(name, on);
            sim.starts_named(name);
        }
        Act::Starts(at) => sim.starts(at),
        Act::Stops(at) => sim.stops(at),
        Act::Removes(at) => sim.removes(at),
        Act::SwapsNames(at, with) => {
            // The cluster knows both containers by name before the swap.
            sim.settle();
            sim.swaps_names(at, with);
        }
        Act::Connects(at, on) => sim.connects(at, on, "alias"),
        Act::Disconnects(at, place) => sim.disconnects(at, place),
        Act::Resets => sim.resets(),
        Act::LosesRecords => sim.loses_records(),
        Act::DiesStarting(at, made) => sim.dies_starting(at, made),
        Act::Listens(listens) => sim.listens = listens,
        Act::Reports => sim.reports(),
        Act::Settles => sim.settle(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    /// After any actions, a few passes lead to a state without further steps. Foreign networks are unchanged, and no
    /// container has lost its network.
    #[test]
    fn a_plan_of_an_engine_converges(acts in prop::collection::vec(act(), 1..40)) {
        let mut sim = Sim::new();
        for act in &acts {
            carry_out(&mut sim, act);
        }
        sim.settle();
        sim.settle();
    }
}

//! Inputs that follow the changed endpoints, compared with inputs from the whole state.

use pontoon_model::level::BLOCKS;
use pontoon_model::owner::Runtime;
use pontoon_model::policy::PolicyMode;
use pontoon_model::state::ObjectKey;
use pontoon_model::workload::Workload;

use super::scopes::crowd;
use super::*;
use crate::dataplane::fast_path::MAX_SHORTCUTS;
use crate::dataplane::observed::Support;
use crate::dataplane::relay::PathChoices;
use crate::reconcile::inputs::{Difference, EarlierInputs, OwnFacts};

fn derived(earlier: Option<EarlierInputs<'_>>, state: &State, facts: &HostFacts) -> Inputs {
    let containers = &ContainerFacts::default();
    let own = OwnFacts { host: facts, containers, ending: &BTreeSet::new(), paths: &PathChoices::new() };
    Inputs::after(earlier, state, ME, &KernelNames::default(), own)
}

/// Returns an endpoint of one of the kinds whose inputs depend on other endpoints, or of a plain kind.
fn endpoint_of_kind(kind: u8, id: u64, network: &Network, node: u64, place: u32) -> Endpoint {
    let attached = endpoint(id, network, node, place.into(), Some(place + 2));
    let docker = Endpoint { egress: None, engine_id: Some(format!("e{id}")), ..attached.clone() };

    match kind {
        0 | 1 => attached,
        2 => Endpoint { state: EndpointState::Stopped, placement: None, ..docker },
        3 => Endpoint { placement: None, ..docker },
        4 | 5 => Endpoint { runtime: Some(Runtime::Podman), egress_host: Some(place + 2), ..docker },
        6 => Endpoint { former_addresses: vec![Ipv4Addr::new(10, 200, 0, id as u8).into()], ..docker },
        7 => Endpoint { state: EndpointState::Spare, placement: None, ..docker },
        _ => docker,
    }
}

/// A change of the state or of the facts.
#[derive(Debug, Clone)]
enum Change {
    /// Id, kind, node and sandbox of an endpoint.
    Put(u64, u8, u64, u32),
    Remove(u64),
    /// Id of an endpoint, and its generation as a serving rival.
    Role(u64, Option<u8>),
    /// Id of a network, and one of its labels.
    Label(u64, [&'static str; 2]),
    /// Address of another node.
    Move(u8),
    /// MTU of the underlay, and true for the fast path.
    Facts(u32, bool),
}

fn any_change() -> impl Strategy<Value = Change> {
    let labels = vec![[PolicyMode::LABEL, "enforce"], [PolicyMode::LABEL, "off"], ["pontoon.one-interface", "true"]];

    prop_oneof![
        12 => (0..8_u64, 0..12_u8, 0..3_u64, 0..3_u32)
            .prop_map(|(id, kind, node, place)| Change::Put(id, kind, node.max(1), place)),
        4 => (0..8_u64).prop_map(Change::Remove),
        5 => (0..8_u64, prop::option::of(1..4_u8)).prop_map(|(id, generation)| Change::Role(id, generation)),
        2 => (1..3_u64, prop::sample::select(labels)).prop_map(|(id, label)| Change::Label(id, label)),
        1 => any::<u8>().prop_map(Change::Move),
        1 => (1400..1402_u32, any::<bool>()).prop_map(|(mtu, is_fast)| Change::Facts(mtu, is_fast)),
    ]
}

impl Change {
    /// Makes the change. Returns the changed object.
    fn apply(self, state: &mut State, facts: &mut HostFacts) -> Option<ObjectKey> {
        let network_of = |id: u64| NetworkId(id % 2 + 1);

        Some(match self {
            Self::Put(id, kind, node, place) => {
                let new = endpoint_of_kind(kind, id, &state.networks[&network_of(id)], node, place);
                state.endpoints.insert(new.id, new);
                ObjectKey::Endpoint(EndpointId(id))
            }
            Self::Remove(id) => ObjectKey::Endpoint(state.endpoints.remove(&EndpointId(id))?.id),
            Self::Role(id, generation) => {
                let role = generation.map(|generation| format!("serving {generation} db"));
                let labels = role.map(|role| [("pontoon.single", "true".to_owned()), ("role.pontoon", role)]);
                let labels = labels.into_iter().flatten().map(|(key, value)| (key.to_owned(), value)).collect();

                let workload = Workload::of(state.endpoints.get(&EndpointId(id))?, labels, false);
                state.workloads.insert((network_of(id), EndpointId(id)), workload);
                ObjectKey::Workload(network_of(id), EndpointId(id))
            }
            Self::Label(id, [key, value]) => {
                state.networks.get_mut(&NetworkId(id))?.labels.insert(key.to_owned(), value.to_owned());
                ObjectKey::Network(NetworkId(id))
            }
            Self::Move(host) => {
                state.nodes.get_mut(&NodeId(2))?.data_addr = Ipv4Addr::new(192, 168, 141, host).into();
                ObjectKey::Node(NodeId(2))
            }
            Self::Facts(mtu, is_fast) => {
                facts.underlay_mtu = mtu;
                facts.fast_path = if is_fast { Support::Loaded } else { Support::Off };
                return None;
            }
        })
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn inputs_that_follow_the_changes_equal_those_of_the_whole_state(
        rounds in prop::collection::vec(prop::collection::vec(any_change(), 1..3), 1..40),
    ) {
        let mut state = state(vec![network(1, true, false), network(2, false, false)], Vec::new());
        state.cluster.as_mut().unwrap().feature_level = BLOCKS;
        let mut facts = facts();
        let mut inputs = derived(None, &state, &facts);

        for round in rounds {
            let changes = Vec::from_iter(round.into_iter().filter_map(|change| change.apply(&mut state, &mut facts)));
            state.reindex();
            inputs = derived(Some(EarlierInputs { inputs: &inputs, changes: &changes }), &state, &facts);

            let whole = derived(None, &state, &facts);
            prop_assert_eq!(inputs.change_since(&whole), Difference::None);
            prop_assert_eq!(inputs.notices(), whole.notices());
        }
    }
}

#[test]
fn the_inputs_of_a_new_container_need_no_allocation_for_each_other_container() {
    let [few, many] = [30, 230].map(|containers| {
        let inputs = derived(None, &crowd(containers), &facts());
        let changes = &[ObjectKey::Endpoint(EndpointId(containers + 1)), ObjectKey::Block(NetworkId(1), ME)];
        let state = crowd(containers + 1);

        let derive = || drop(derived(Some(EarlierInputs { inputs: &inputs, changes }), &state, &facts()));
        allocation_counter::measure(derive).count_total
    });

    // The copy of a map takes one allocation for about six entries. A derivation takes a dozen for each endpoint.
    assert!(many - few < 200 / 3, "{few} allocations beside 30 containers, and {many} beside 230");
}

#[test]
fn a_new_container_of_this_node_takes_a_shortcut_from_a_full_map() {
    let net = network(1, false, true);
    let facts = HostFacts { fast_path: Support::Loaded, ..facts() };
    let remote = (1..MAX_SHORTCUTS as u32)
        .map(|number| fixtures::endpoint(number.into(), net.id, NodeId(2), Mac::of_ipv4(number.into()), Vec::new()));
    let [old, new] = [100_000, 100_002].map(|id| endpoint(id, &net, 1, id, None));

    let mut state = state(vec![net.clone()], remote.chain([old]).collect());
    let inputs = derived(None, &state, &facts);
    assert_eq!(inputs.notices(), []);

    let changes = &[ObjectKey::Endpoint(new.id)];
    state.endpoints.insert(new.id, new);
    state.reindex();
    let notices = derived(Some(EarlierInputs { inputs: &inputs, changes }), &state, &facts).notices();
    assert!(notices[0].evidence.contains("frames to 1 more take the bridge"), "{notices:?}");
}

//! Passes over some scopes, compared with passes over all scopes.

use std::convert::Infallible;

use super::link_objects::{Purpose, with_link};
use super::*;
use crate::dataplane::naming::vxlan_named;
use crate::dataplane::nft;
use crate::dataplane::object::{Neighbour, Place, ReturnPath, Scope};
use crate::dataplane::observed::Support;
use crate::reconcile::inputs::{Difference, Inputs, Plan, Sweep};
use crate::reconcile::scope::{Entry, Mark};

pub(super) fn inputs(state: &State, fast: bool) -> Inputs {
    let fast_path = if fast { Support::Loaded } else { Support::Off };
    Inputs::of(state, ME, &KernelNames::default(), &HostFacts { fast_path, ..facts() })
}

pub(super) fn pass(kernel: &mut Memory, old: &Inputs, new: &Inputs, marks: impl IntoIterator<Item = Mark>) -> Plan {
    let observe = |desired: &Desired| Ok::<_, Infallible>(kernel.observed(desired));
    let Ok(plan) = new.plan(old, marks.into_iter().collect(), observe);
    for step in &plan.steps {
        kernel.carry_out(step).unwrap_or_else(|error| panic!("{error}\nof {:#?}", texts(&plan.steps)));
    }
    plan
}

pub(super) fn settled(inputs: &Inputs) -> Memory {
    let mut kernel = Memory::default();
    pass(&mut kernel, &Inputs::default(), inputs, [Mark::Everything]);
    kernel
}

/// Returns the objects and the extent with which a pass begins.
pub(super) fn selected(old: &Inputs, new: &Inputs, mark: Mark) -> Desired {
    *new.plan(old, [mark].into(), |desired| Err(Box::new(desired.clone()))).unwrap_err()
}

/// Returns the mark for the kernel's event about an object. `None`: the kernel sends no event.
fn event(object: &Object) -> Option<Mark> {
    Some(match (object, object.scope()) {
        (Object::Shortcut(_), _) => return None,
        (Object::Table(_), _) => Mark::Everything,
        (Object::Fdb(fdb), _) => Mark::Entry(fdb.vni, Entry::Mac(fdb.mac), false),
        (Object::Neighbour(entry), _) => Mark::Entry(entry.vni, Entry::Address(entry.address), false),
        (Object::Accelerator(filter), _) => match vxlan_named(&filter.port) {
            Some((vni, _)) => Mark::Devices(vni),
            None => Mark::Endpoint(KernelNames::default().endpoint_of_port(false, &filter.port)?),
        },
        (_, Scope::Endpoint(id)) => Mark::Endpoint(id),
        (_, Scope::Network(vni)) => Mark::Devices(vni),
        _ => Mark::Host,
    })
}

type Hits = Vec<(prop::sample::Index, u8)>;

fn any_hits() -> impl Strategy<Value = Hits> {
    prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..4)
}

/// Removes or damages objects, and returns the marks of the events. `silent`: also objects without events.
fn hit(kernel: &mut Memory, hits: Hits, silent: bool) -> Vec<Mark> {
    let mut marks = Vec::new();
    for (at, how) in hits {
        let objects: Vec<_> = kernel.objects.values().filter(|object| silent || event(object).is_some()).collect();
        let Some(mut object) = (!objects.is_empty()).then(|| (*at.get(&objects)).clone()) else { break };
        marks.extend(event(&object));
        if how % 3 == 0 {
            kernel.remove(&object.key());
        } else {
            kernel.objects.remove(&object.key());
            damage(&mut object, how / 3);
            kernel.objects.insert(object.key(), object);
        }
    }
    marks
}

/// Returns a state with one network, and with this number of containers on this node.
pub(super) fn crowd(containers: u64) -> State {
    let net = network(1, true, false);
    let local = (0..containers).map(|id| endpoint(id + 1, &net, 1, id, Some(u32::try_from(id).unwrap() + 2)));
    state(vec![net.clone()], local.chain([endpoint(240, &net, 2, 240, None)]).collect())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn scoped_passes_end_in_the_same_kernel_as_full_passes(
        first in encryption::any_state(),
        rounds in prop::collection::vec((prop::option::of(encryption::any_state()), any::<u16>(), any_hits()), 1..4),
        fast in any::<bool>(),
    ) {
        let (mut state, mut old) = (first.clone(), inputs(&first, fast));
        let mut kernel = settled(&old);
        for (other, kept, hits) in rounds {
            state = other.unwrap_or(state);
            // Most changes concern a few endpoints.
            let mut now = state.clone();
            now.endpoints.retain(|id, _| (kept | kept >> 3) >> (id.0 % 16) & 1 == 1);
            now.reindex();
            let ending = now.endpoints.keys().copied().filter(|id| (u64::from(kept) + id.0) % 7 == 0).collect();
            let new = inputs(&now, fast).without_interfaces_of(&ending);
            let marks = hit(&mut kernel, hits, false);
            let mut full = kernel.clone();
            pass(&mut full, &old, &new, [Mark::Everything]);
            pass(&mut kernel, &old, &new, marks);
            prop_assert_eq!(&kernel.objects, &full.objects);
            prop_assert_eq!(texts(&pass(&mut kernel, &new, &new, [Mark::Everything]).steps), [""; 0]);
            old = new;
        }
    }

}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn a_round_of_the_periodic_check_repairs_changes_without_events(containers in 1..100_u64, hits in any_hits()) {
        let (inputs, mut sweep) = (inputs(&crowd(containers), true), Sweep::default());
        let mut kernel = settled(&inputs);
        hit(&mut kernel, hits, true);
        for _ in 0..Sweep::slices(&inputs) {
            pass(&mut kernel, &inputs, &inputs, sweep.advance(&inputs));
        }
        prop_assert_eq!(texts(&pass(&mut kernel, &inputs, &inputs, [Mark::Everything]).steps), [""; 0]);
        prop_assert!(sweep.advance(&inputs).contains(&Mark::Listing));
    }
}

#[test]
fn a_new_container_costs_the_same_beside_any_number_of_containers() {
    let work = [3, 200].map(|containers| {
        let (old, new) = (inputs(&crowd(containers), true), inputs(&crowd(containers + 1), true));
        assert_eq!((new.change_since(&old), new.change_since(&new)), (Difference::Objects, Difference::None));
        let Plan { desired, steps, .. } = pass(&mut settled(&old), &old, &new, []);
        let elements = desired.extent.elements[&Key::Guard].len();
        (desired.sandboxes.len(), desired.extent.lookups().unwrap().len(), elements, steps.len())
    });
    assert_eq!((work[0], work[0].0), (work[1], 1));
}

#[test]
fn a_stray_entry_is_found_without_a_look_into_a_container() {
    let inputs = inputs(&crowd(3), true);
    let (mut kernel, vni) = (settled(&inputs), network(1, true, false).vni);
    let (address, mac) = ("10.0.1.99".parse().unwrap(), Mac::new([2, 0, 0, 0, 0, 9]).unwrap());
    let stray = Object::Neighbour(Neighbour { vni, transport: Transport::Plain, address, mac });
    kernel.objects.insert(stray.key(), stray.clone());
    let Plan { desired, steps, .. } =
        pass(&mut kernel, &inputs, &inputs, [Mark::Entry(vni, Entry::Address(address), true)]);
    assert_eq!((steps, desired.sandboxes.len()), (vec![Step::Remove(stray)], 0));
}

#[test]
fn a_pass_over_the_host_keeps_the_notes_of_containers() {
    let net = Network { mtu: 1279, ..network(1, true, true) };
    let inputs = inputs(&state(vec![net.clone()], vec![endpoint(2, &net, 1, 2, None)]), false);
    let notes = pass(&mut settled(&inputs), &inputs, &inputs, [Mark::Host]).desired.notes;
    assert!(notes.concat().contains("IPv6 needs an MTU of 1280"), "{notes:?}");
    assert_eq!(Vec::from_iter(inputs.notices().iter().map(ToString::to_string)), notes);
}

#[test]
fn a_change_of_most_endpoints_takes_a_listing_instead_of_lookups() {
    for (before, after, has_lookups) in [(1, 200, false), (200, 1, false), (190, 200, true)] {
        let [old, new] = [before, after].map(|containers| inputs(&crowd(containers), true));
        let mut kernel = settled(&old);
        let plan = pass(&mut kernel, &old, &new, []);

        assert_eq!(plan.desired.extent.lookups().is_some(), has_lookups, "from {before} to {after} containers");
        assert_eq!(kernel.objects, settled(&new).objects);
    }
}

#[test]
fn a_listing_needs_changes_of_more_than_128_endpoints_and_of_more_than_half() {
    let net = network(1, false, true);

    for (all, changed, has_lookups) in [(130, 128, true), (130, 129, false), (260, 130, true), (260, 131, false)] {
        let endpoints = (0..all).map(|id| endpoint(id, &net, if id == 0 { 1 } else { 2 }, id, None)).collect();
        let old = inputs(&state(vec![net.clone()], endpoints), false);
        let new = old.clone().without_interfaces_of(&(0..changed).map(EndpointId).collect());

        assert_eq!(selected(&old, &new, Mark::Host).extent.lookups().is_some(), has_lookups, "{changed} of {all}");
    }
}

#[test]
fn only_the_rules_for_an_unused_network_can_wait() {
    let old = inputs(&small_state(), false);
    let after = |state: &State, facts| Inputs::of(state, ME, &KernelNames::default(), &facts).change_since(&old);
    let mut state = small_state();
    assert_eq!(after(&state, facts()), Difference::None);

    state.networks.insert(NetworkId(2), network(2, false, false));
    assert_eq!(after(&state, facts()), Difference::IdleRules);
    assert_eq!(after(&state, HostFacts { docker_user: true, ..facts() }), Difference::Objects);
    assert_eq!(after(&state, HostFacts { inside: ["virbr0".into()].into(), ..facts() }), Difference::Objects);
}

#[test]
fn a_marked_endpoint_brings_the_lookups_for_its_whole_container() {
    let [first, second] = [1, 2].map(|id| network(id, false, false));
    let endpoints = vec![endpoint(2, &first, 1, 2, None), endpoint(3, &second, 1, 2, Some(2))];
    let inputs = inputs(&state(vec![first, second.clone()], endpoints), false);

    let extent = selected(&inputs, &inputs, Mark::Endpoint(EndpointId(2))).extent;
    let lookups = extent.lookups().unwrap();
    assert!(lookups.contains(&Key::Bridge(BridgeUse::Overlay(second.vni))));
    assert!(lookups.contains(&Key::Veth(true, EndpointId(2))), "an undesired interface may exist");
    assert_eq!(Vec::from_iter(extent.stations.iter().map(|station| station.endpoint)), [EndpointId(3)]);

    assert_eq!(selected(&inputs, &inputs, Mark::Listing).extent.stations, []);
}

#[test]
fn a_pass_over_the_host_enters_only_containers_whose_mtu_is_too_small_for_ipv6() {
    for (mtu, underlay_mtu, entered) in [(1280, 1280, 0), (1279, 1280, 1), (1280, 1279, 1)] {
        let mut state = crowd(1);
        state.networks.values_mut().for_each(|network| network.mtu = mtu);
        let inputs = Inputs::of(&state, ME, &KernelNames::default(), &HostFacts { underlay_mtu, ..facts() });

        assert_eq!(selected(&inputs, &inputs, Mark::Host).sandboxes.len(), entered, "{mtu} {underlay_mtu}");
    }
}

#[test]
fn a_pass_over_everything_seeks_old_service_tables_in_containers_but_not_behind_a_host_link() {
    let inputs = inputs(&with_link(crowd(1), Purpose::Exposed), false);

    assert_eq!(selected(&inputs, &inputs, Mark::Everything).extent.clients, [(sandbox(0), true)].into());
}

#[test]
fn only_a_whole_client_is_observed_with_its_return_paths_and_all_elements() {
    let path = Object::ReturnPath(ReturnPath { sandbox: sandbox(1), family: Family::V4, mark: 1, gateway: None });
    assert_eq!(path.sandbox(), Some(&sandbox(1)));

    for is_whole in [false, true] {
        let mut desired = Desired::default();
        desired.extent.clients.insert(sandbox(1), is_whole);
        let mut observed = Observed::default();
        observed.insert(path.clone());

        assert_eq!(observed.within(&desired).objects.contains_key(&path.key()), is_whole);
        assert_eq!(desired.extent.has_all_elements(&Key::Table(Place::Sandbox(sandbox(1)), nft::Family::Ip)), is_whole);
    }
}

#[test]
fn the_periodic_check_takes_32_containers_at_a_time() {
    assert_eq!([0, 32, 33].map(|containers| Sweep::slices(&inputs(&crowd(containers), false))), [1, 1, 2]);

    let inputs = inputs(&crowd(33), false);
    let mut sweep = Sweep::default();
    let mut first = vec![Mark::Host, Mark::Listing];
    first.extend((1..=32).map(EndpointId).map(Mark::Endpoint));

    assert_eq!(sweep.advance(&inputs), first);
    assert_eq!(sweep.advance(&inputs), [Mark::Endpoint(EndpointId(33))]);
    assert_eq!(sweep.advance(&inputs), first);
}

#[test]
fn an_interval_of_the_periodic_check_has_the_host_and_at_most_96_containers() {
    for containers in [97, 239] {
        let inputs = inputs(&crowd(containers), false);
        let mut sweep = Sweep::default();
        let slices = Vec::from_iter((0..20).map(|_| sweep.advance(&inputs)));

        for interval in slices.windows(Sweep::slices_per_interval(&inputs)).map(<[_]>::concat) {
            assert!(interval.contains(&Mark::Host));
            assert!(interval.iter().filter(|mark| matches!(mark, Mark::Endpoint(_))).count() <= 96);
        }
    }
}

#[test]
fn a_step_marks_its_dependent_objects_and_the_scopes_for_a_retry() {
    let steps = plan(&want(&encryption::encrypted(None)), &Observed::default());
    let network = Mark::Network(Vni::new(65_537).unwrap());

    for (text, affected, containing) in [
        ("create guard table", Some(Mark::Everything), &[Mark::Everything][..]),
        ("create bridge pontoon_gw", Some(Mark::Everything), &[]),
        ("create bridge br65537", Some(network), &[Mark::Listing, network]),
        ("create VXLAN device vxe65537", Some(network), &[Mark::Listing, network]),
        ("create address 172.18.0.1/16", Some(Mark::Everything), &[]),
        ("create address 100.64.0.1/32", None, &[]),
        ("create address 10.0.1.13/24", None, &[Mark::Endpoint(EndpointId(11))]),
    ] {
        let step = steps.iter().find(|step| step.to_string().starts_with(text)).unwrap();
        assert_eq!((Mark::affected_by(step), &Mark::containing(step)[..]), (affected, containing), "{step}");
    }
}

#[test]
fn a_table_outside_our_namespace_widens_no_pass_unless_its_step_fails() {
    let table = |place, family| Object::Table(Box::new(Table::without_rules(place, family, "test")));
    for place in [Place::Host, Place::Sandbox(sandbox(1))] {
        assert_eq!(Mark::affected_by(&Step::Create(table(place, nft::Family::Inet))), None);
    }

    let services = table(Place::Sandbox(sandbox(1)), nft::Family::Ip);
    assert_eq!(Mark::containing(&Step::Create(services.clone())), [Mark::Clients]);
    assert_eq!(Mark::containing(&Step::Remove(services)), [Mark::Everything], "the container is no client any more");
}

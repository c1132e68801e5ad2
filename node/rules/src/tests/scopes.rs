//! Passes over some scopes, compared with passes over all scopes.

use std::convert::Infallible;

use super::*;
use crate::dataplane::naming::vxlan_named;
use crate::dataplane::object::{Neighbour, Scope};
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

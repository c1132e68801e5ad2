//! A step that the kernel always refuses or does not keep: the other steps succeed, and the loop stays quiet.

use std::io;

use pontoon_rules::fixtures::{any_state, facts};
use pontoon_rules::reconcile::diff::plan;
use pontoon_rules::reconcile::inputs::desired;
use pontoon_store::rt::wall_clock;
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;
use crate::kernel::memory::Attribute;
use crate::reconcile::retry::MAX_BACKOFF;

/// Simulated time that the loop is watched for.
const WATCHED: Duration = Duration::from_secs(180);

/// Captured log output.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    fn warnings(&self) -> usize {
        String::from_utf8_lossy(&self.0.lock()).lines().filter(|line| line.contains("WARN")).count()
    }
}

/// Makes the passes of the loop with a simulated clock. A pass that executes a step causes a kernel event.
struct Passes {
    core: PassState<Memory>,
    source: Source,
    now: rt::Instant,
    passes: u64,
    log: Log,
}

impl Passes {
    fn new(kernel: Memory, state: State) -> Self {
        let core = PassState::new(kernel, KernelNames::default(), TaskBoard::new(wall_clock).task("reconcile"));
        let source = Source { me: Mutex::new(Some(NodeId(1))), state: Mutex::new(state), ending: Mutex::default() };
        Self { core, source, now: now(), passes: 0, log: Log::default() }
    }

    fn pass(&mut self, requested: bool) -> Arc<PassReport> {
        let log = self.log.clone();
        let subscriber = tracing_subscriber::fmt().with_writer(std::sync::Mutex::new(log)).with_ansi(false).finish();
        self.passes += 1;
        let (core, source, now) = (&mut self.core, &self.source, self.now);
        tracing::subscriber::with_default(subscriber, || core.pass(source, requested, now)).unwrap()
    }

    /// Advances the clock by `time`, with all passes that are due.
    fn watch(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            let before = self.core.kernel.steps;
            self.pass(false);
            let event = self.core.kernel.steps > before || self.core.retries.has_unconfirmed_repair();
            let tick = self.now + if event { MIN_DEBOUNCE } else { MAX_BACKOFF };
            self.now = self.core.retries.next_due().map_or(tick, |next| next.max(self.now).min(tick));
        }
    }

    /// Removes an object, as another program would.
    fn remove(&mut self, key: &Key) {
        self.core.kernel.remove(key);
        self.core.marks.insert(Mark::Everything);
    }

    fn repairs(&self) -> u64 {
        self.core.status.drift.values().sum()
    }
}

fn kernel() -> Memory {
    Memory { facts: facts(), ..Memory::default() }
}

/// Returns the objects of a kernel after repeated execution of all steps: the best possible result.
fn at_best(mut kernel: Memory, state: &State) -> BTreeMap<Key, Object> {
    let wanted = desired(state, NodeId(1), &KernelNames::default(), &facts());
    for _ in 0..5 {
        let steps = plan(&wanted, &kernel.observed(&wanted));
        kernel.execute(&steps);
    }
    kernel.objects
}

fn refusing(state: &State, at: &Index, what: u8) -> Option<Memory> {
    let wanted = desired(state, NodeId(1), &KernelNames::default(), &facts());
    let keys: Vec<&Key> = wanted.objects.keys().collect();
    let attribute = [Attribute::Every, Attribute::Mtu, Attribute::Up, Attribute::Bridge][usize::from(what % 4)];
    let key = (!keys.is_empty()).then(|| (*at.get(&keys)).clone())?;
    Some(Memory { refuse_attribute: Some((key, attribute)), ..kernel() })
}

proptest! {
    /// Invariant 6: a refused step, from the start or from any later moment, does not block the other steps.
    #[test]
    fn a_step_that_is_refused_keeps_no_other_from_being_done(
        state in any_state(),
        at in any::<Index>(),
        what in any::<u8>(),
        hit in any::<Index>(),
    ) {
        let Some(refusing) = refusing(&state, &at, what) else { return Ok(()) };
        let best = at_best(refusing.clone(), &state);
        let mut passes = Passes::new(refusing, state);
        passes.watch(WATCHED);
        prop_assert_eq!(&passes.core.kernel.objects, &best);
        prop_assert_eq!(passes.repairs(), 0, "{}", &passes.core.status.last_drift);
        // The backoff of a failing step starts at 0.2 s and doubles up to 30 s: 13 attempts in three minutes.
        let failing = passes.core.status.failures.len() as u64;
        let (tries, most) = (passes.core.kernel.steps, best.len() as u64 * 2 + 16 * (failing + 1));
        prop_assert!(failing == 20 || tries <= most, "{tries} steps were tried, {failing} fail");
        prop_assert!(passes.passes < 60, "{} passes", passes.passes);
        prop_assert!(passes.log.warnings() <= 4 * 21, "{} warnings", passes.log.warnings());
        // Damage to an unrelated object is repaired at once, and is the only counted repair.
        let keys: Vec<Key> = best.keys().cloned().collect();
        if keys.is_empty() {
            return Ok(());
        }
        passes.remove(hit.get(&keys));
        passes.watch(Duration::from_secs(1));
        prop_assert_eq!(&passes.core.kernel.objects, &best, "the repair waited for the step that fails");
    }

    /// Invariant 6 for removals: if the kernel never removes one object, all other objects are removed.
    #[test]
    fn a_removal_that_is_refused_keeps_no_other_from_being_done(state in any_state(), at in any::<Index>()) {
        let mut passes = Passes::new(kernel(), state.clone());
        passes.watch(Duration::from_secs(1));
        let keys: Vec<Key> = passes.core.kernel.objects.keys().cloned().collect();
        if keys.is_empty() {
            return Ok(());
        }
        let stays = at.get(&keys);
        passes.core.kernel.refuse_attribute = Some((stays.clone(), Attribute::Every));
        let mut emptied = State::default();
        (emptied.cluster, emptied.nodes, emptied.applied_index) = (state.cluster, state.nodes, state.applied_index);
        let wanted = desired(&emptied, NodeId(1), &KernelNames::default(), &facts());
        *passes.source.state.lock() = emptied;
        let (steps, seen) = (passes.core.kernel.steps, passes.passes);
        passes.watch(WATCHED);
        // A remaining interface keeps its addresses and routes.
        let mut others = passes.core.kernel.clone();
        others.remove(stays);
        others.objects.retain(|key, _| !wanted.objects.contains_key(key));
        prop_assert!(others.objects.is_empty(), "{stays:?} stays, and so do {:?}", others.objects.keys());
        prop_assert_eq!(passes.repairs(), 0, "{}", &passes.core.status.last_drift);
        let tries = passes.core.kernel.steps - steps;
        prop_assert!(tries <= keys.len() as u64 * 2 + 32, "{tries} steps were tried");
        prop_assert!(passes.passes - seen < 60, "{} passes", passes.passes - seen);
        prop_assert!(passes.log.warnings() <= 4 * 2, "{} warnings", passes.log.warnings());
    }
}

#[test]
fn a_step_without_effect_is_no_repair_and_is_tried_with_growing_pauses() {
    let mut passes = Passes::new(kernel(), small_state());
    passes.watch(Duration::from_secs(1));
    let before = passes.core.kernel.clone();
    let key = before.objects.keys().find(|key| matches!(key, Key::Neighbour(..))).unwrap().clone();
    passes.remove(&key);
    passes.core.kernel.ignore = Some("create neighbour");
    let (steps, seen) = (passes.core.kernel.steps, passes.passes);
    passes.watch(WATCHED);
    let tried = passes.core.kernel.steps - steps;
    assert!((5..20).contains(&tried), "{tried} tries");
    assert!(passes.passes - seen < 40, "{} passes", passes.passes - seen);
    assert_eq!(passes.repairs(), 0, "{}", passes.core.status.last_drift);
    assert_eq!(passes.log.warnings(), 3, "one a minute");
    let failures = &passes.core.status.failures;
    assert!(
        failures[0].contains("create neighbour") && failures[0].contains("without a lasting effect"),
        "{failures:?}"
    );
    // The kernel keeps the object at last: one repair is counted, and no step fails.
    passes.core.kernel.ignore = None;
    passes.watch(MAX_BACKOFF * 2);
    assert_eq!(passes.core.kernel.objects, before.objects);
    assert_eq!((passes.repairs(), passes.core.status.failures.len()), (1, 0));
}

#[test]
fn a_repair_is_counted_once_it_is_seen() {
    let mut passes = Passes::new(kernel(), small_state());
    passes.watch(Duration::from_secs(1));
    let keys: Vec<Key> = passes.core.kernel.objects.keys().cloned().collect();
    let key = keys.iter().find(|key| matches!(key, Key::Neighbour(..))).unwrap();
    for times in 1..4 {
        passes.remove(key);
        passes.pass(false);
        assert_eq!(passes.repairs(), times - 1);
        passes.watch(Duration::from_secs(5));
        assert_eq!(passes.repairs(), times);
    }
    assert_eq!(passes.log.warnings(), 0);
}

#[test]
fn a_step_that_fails_is_logged_once_and_then_once_a_minute() {
    let mut passes = Passes::new(Memory { refuse: Some("create veth vb "), ..kernel() }, small_state());
    passes.watch(Duration::from_secs(50));
    let first = passes.log.warnings();
    assert!((1..10).contains(&first), "{first}");
    passes.watch(Duration::from_secs(10));
    assert_eq!(passes.log.warnings(), first);
    passes.watch(Duration::from_secs(60));
    assert_eq!(passes.log.warnings(), first * 2);
}

/// A requested pass retries a failing step early, but many requests must not turn the retries into a busy loop.
#[test]
fn a_failed_step_is_retried_on_request_but_not_for_each_event() {
    let mut passes = Passes::new(Memory { refuse: Some("create veth vb "), ..kernel() }, small_state());
    passes.watch(Duration::from_secs(60));
    // This pass retries all due steps. No further step is due for a while.
    passes.pass(false);
    let vni = small_state().networks.values().next().unwrap().vni;
    let before = passes.core.kernel.steps;
    let report = passes.pass(false);
    assert_eq!(passes.core.kernel.steps, before);
    assert_eq!(report.problem_of(EndpointId(12), vni, true), None);
    assert_eq!(report.problem_of(EndpointId(11), vni, true).as_deref(), Some("refused"), "also when it is not tried");
    passes.now += Duration::from_secs(1);
    for _ in 0..10 {
        passes.pass(true);
        passes.now += Duration::from_millis(1);
    }
    let tried = passes.core.kernel.steps - before;
    assert!((1..10).contains(&tried), "{tried}");
    // The cause is gone: the next requested pass succeeds, and dependent steps run without a backoff.
    passes.core.kernel.refuse = None;
    passes.now += Duration::from_secs(1);
    passes.pass(true);
    assert_eq!(passes.pass(true).failures.len(), 0);
    assert_eq!(passes.repairs(), 0);
}

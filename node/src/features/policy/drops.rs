//! Collects the refusals of the guard table while the names of their containers are known.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pontoon_rules::dataplane::naming::KernelNames;
use pontoon_rules::features::multicast::LIMITED_COUNTER;
use pontoon_rules::features::policy::{DropLog, MAX_REFUSALS, REFUSED_COUNTER, needs_rules};
use pontoon_store::rt::wall_clock;
use pontoon_store::write_durably;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::Policies;
use crate::kernel::{GuardReader, KernelError};
use crate::member::Member;
use crate::periodic::changed;

/// Interval of the rounds without a change of the state.
const PERIOD: Duration = Duration::from_secs(2);
/// Minimum time between two rounds.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum time between two writes of the log. After a crash, the kernel still has the later refusals.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);

/// Frames that the guard table has refused or limited.
#[derive(Debug, Default)]
pub(crate) struct Drops {
    pub(crate) log: DropLog,
    /// Number of multicast frames above a rate limit.
    pub(crate) limited: u64,
    /// True if the kernel has no room for further refusals.
    pub(crate) is_full: bool,
    /// Value of the kernel's counter up to which the log has all refusals.
    counted: u64,
    /// True if the log has refusals that its file lacks.
    is_unsaved: bool,
}

impl Drops {
    /// Returns the refusals that an earlier daemon has left in a file.
    pub(crate) fn read(file: &Path) -> Self {
        Self { log: DropLog::restore(&fs::read(file).unwrap_or_default()), ..Self::default() }
    }

    /// Notes the names of the present containers, for the refusals that the log takes after their end. Locks the view.
    pub(crate) fn follow(&mut self, member: &Member) {
        let facts = member.container_facts();
        let details = member.local_endpoints.details();
        self.log.follow_with(&member.view(), member.node(), &facts, &details, wall_clock());
    }
}

/// Collects until the member stops. A cluster without policies and multicast has no rounds.
pub(crate) async fn run(member: Arc<Member>, names: KernelNames, file: PathBuf) {
    member.unless_stopped(rounds(&member, &names, &file)).await;
    save(&member, &file).await;
}

/// Writes the log to its file, if the file lacks refusals.
async fn save(member: &Arc<Member>, file: &Path) {
    let member = member.clone();
    let file = file.to_owned();

    let write = move || {
        let bytes = {
            let policies = member.feature::<Policies>();
            let mut drops = policies.drops.lock();
            std::mem::take(&mut drops.is_unsaved).then(|| drops.log.save())
        };
        bytes.map_or(Ok(()), |bytes| write_durably(&file, &bytes))
    };
    if let Ok(Err(error)) = spawn_blocking(write).await {
        debug!(%error, "cannot keep the refusals of the policies");
    }
}

async fn rounds(member: &Arc<Member>, names: &KernelNames, file: &Path) {
    let mut applied = member.store().applied();
    let mut saved = Instant::now();
    loop {
        applied.borrow_and_update();
        let is_needed = member.view().networks.values().any(needs_rules);
        if is_needed {
            // `pontoon policy drops` reports a failure.
            let _ = collect(member, names).await;
        }
        if is_needed && saved.elapsed() >= SAVE_INTERVAL {
            save(member, file).await;
            saved = Instant::now();
        }

        sleep(MIN_INTERVAL).await;
        tokio::select! {
            () = changed(&mut applied) => {}
            () = sleep(PERIOD), if is_needed => {}
        }
    }
}

/// Moves the kernel's new refusals into the log.
pub(crate) async fn collect(member: &Arc<Member>, names: &KernelNames) -> Result<(), String> {
    let member = member.clone();
    let names = names.clone();

    let result = spawn_blocking(move || read(&member, &names).map_err(|error| error.to_string())).await;
    result.unwrap_or_else(|error| Err(error.to_string()))
}

fn read(member: &Member, names: &KernelNames) -> Result<(), KernelError> {
    let mut reader = GuardReader::open(names)?;
    let policies = member.feature::<Policies>();
    let mut drops = policies.drops.lock();
    let now = wall_clock();

    let counters = reader.counters()?;
    drops.limited = counters.get(LIMITED_COUNTER).copied().unwrap_or(0);
    let refused = counters.get(REFUSED_COUNTER).copied().unwrap_or(0);
    let has_news = refused != drops.counted || drops.is_full;
    let refusals = has_news.then(|| reader.refusals(now)).transpose()?;

    // A container can call for the first time just before its end, so each round renews the names.
    drops.follow(member);
    let Some(refusals) = refusals else { return Ok(()) };

    let view = member.view();
    drops.is_unsaved = true;
    drops.is_full = refusals.len() >= MAX_REFUSALS;
    if drops.log.take(&view, &refusals, now) {
        drops.counted = refused;
    }
    Ok(())
}

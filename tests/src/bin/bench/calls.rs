//! Time for which an engine waits for a driver during `docker run`.

use std::fs;
use std::io;
use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use pontoon_tests::lab::{Engine, EngineKind, IMAGE, Options, run_with};
use pontoon_tests::{Section, elapse};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::{Builder, Runtime};

use crate::least::{DRIVER, Least};
use crate::stats::{median, ms, number};

/// Number of starts for each figure.
const STARTS: u32 = 15;
/// Pause before a start, in which the engine and the daemon finish their work.
const CALM: Duration = Duration::from_millis(300);
/// Kinds of containers. Only a name that has had an address makes the daemon search for the starting container.
const CASES: [&str; 3] = ["the first on its host", "a further one", "a further one with a new name"];

/// Measures both drivers on each engine.
pub(crate) fn measure(engines: &[EngineKind]) -> Result<Section> {
    let mut rows = Vec::new();
    for kind in engines {
        run_with(Options { hosts: 2, engines: vec![*kind; 2], ..Options::default() }, |cluster| {
            cluster.form()?;
            let (engine, version) = (cluster.engine(0), cluster.engine(0).version()?);
            let ours = waits(engine, "pontoon")?;
            let _least = Least::start(engine, 3 * STARTS + 1)?;
            let cases = CASES.into_iter().zip(ours).zip(waits(engine, DRIVER)?);
            for ((case, ours), least) in cases {
                rows.push(vec![version.clone(), case.to_owned(), number(ours), number(least), number(ours - least)]);
            }
            Ok(())
        })?;
    }
    Ok(Section {
        title: "The driver's share of `docker run`",
        how: format!(
            "Two runs of `docker run` differ by more than a driver takes. A proxy on the plugin socket therefore adds \
             up the time for which the engine waits for the driver, in all calls of one `docker run -d`. The host is the \
             only voter of two nodes. The first two rows of an engine repeat a name. Before that name gets its \
             address back, the daemon asks the engine which container starts. Milliseconds, medians of {STARTS} starts."
        ),
        header: vec!["engine", "container", "Pontoon", "minimal driver", "difference"],
        rows,
    })
}

/// Returns the median waiting times for the [`CASES`], in milliseconds.
fn waits(engine: &Engine, driver: &str) -> Result<[f64; 3]> {
    let proxy = Proxy::start(engine, driver)?;
    engine.docker(&format!("network create -d {driver} --ipam-driver {driver} {driver}"))?;
    let start = |name: &str| {
        elapse(CALM);
        proxy.take();
        engine.docker(&format!("run -d --net {driver} --name {name} {IMAGE}"))?;
        let waited = proxy.take();
        ensure!(!waited.is_zero(), "the engine has bypassed the proxy");
        engine.docker(&format!("rm -f {name}"))?;
        Ok(ms(waited))
    };
    let starts = || anyhow::Ok(median(&(0..STARTS).map(|_| start("timed")).collect::<Result<Vec<_>>>()?));
    let first = starts()?;
    engine.docker(&format!("run -d --net {driver} --name resident {IMAGE}"))?;
    let further = starts()?;
    let new = (0..STARTS).map(|number| start(&format!("new{number}"))).collect::<Result<Vec<_>>>()?;
    engine.docker("rm -f resident")?;
    Ok([first, further, median(&new)])
}

/// Proxy between an engine and a driver, which ends when this value is dropped.
struct Proxy {
    /// Sum of the times from a request to its answer.
    waited: Arc<Mutex<Duration>>,
    _runtime: Runtime,
}

impl Proxy {
    /// Takes the place of the driver's socket. The engine must not have a connection to the driver yet.
    fn start(engine: &Engine, driver: &str) -> Result<Self> {
        let [socket, moved] = [format!("/run/docker/plugins/{driver}.sock"), format!("/run/docker/{driver}.sock")]
            .map(|path| engine.namespaces().path(path));
        fs::rename(&socket, &moved)?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_io().build()?;
        let listener = runtime.block_on(async { UnixListener::bind(socket) })?;
        let waited = Arc::<Mutex<Duration>>::default();
        let sum = Arc::clone(&waited);
        runtime.spawn(async move {
            while let Ok((engine, _)) = listener.accept().await {
                tokio::spawn(relay(engine, moved.clone(), Arc::clone(&sum)));
            }
        });
        Ok(Self { waited, _runtime: runtime })
    }

    /// Returns the waiting time since the previous call.
    fn take(&self) -> Duration {
        mem::take(&mut self.waited.lock())
    }
}

/// Copies requests and answers until one side closes its connection.
async fn relay(mut engine: UnixStream, driver: PathBuf, waited: Arc<Mutex<Duration>>) -> io::Result<()> {
    let (mut driver, mut asked) = (UnixStream::connect(driver).await?, None);
    let (mut request, mut answer) = ([0; 4096], [0; 4096]);
    loop {
        tokio::select! {
            read = engine.read(&mut request) => {
                let length @ 1.. = read? else { return Ok(()) };
                asked.get_or_insert_with(Instant::now);
                driver.write_all(&request[..length]).await?;
            }
            read = driver.read(&mut answer) => {
                let length @ 1.. = read? else { return Ok(()) };
                *waited.lock() += asked.take().as_ref().map_or(Duration::ZERO, Instant::elapsed);
                engine.write_all(&answer[..length]).await?;
            }
        }
    }
}

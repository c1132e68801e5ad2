//! Time of `pontoon connections` and of `pontoon why`, beside few and many containers.

use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use pontoon_tests::lab::{Options, run_with};
use pontoon_tests::{Section, wait_for};

use crate::stats::{ms, number, percentile};

/// Numbers of containers on the first host.
const SIZES: [usize; 2] = [30, 300];
const RUNS: usize = 7;

/// Runs the benchmark and returns the results.
pub(crate) fn measure() -> Result<Section> {
    let mut rows = Vec::new();

    run_with(Options { hosts: 2, ..Options::default() }, |cluster| {
        cluster.form()?;
        let cli = cluster.cli(1);
        cli.run("network create n --subnet 10.9.0.0/16")?;
        let (db, attached) = cluster.attached(1, "db", "n")?;
        let [listener, probed] = [db.netns.enter(|| listen(5432))?, db.netns.enter(|| listen(80))?];
        std::thread::spawn(move || probed.incoming().for_each(drop));
        let mut clients = Vec::new();
        let mut sockets = Vec::new();

        for size in SIZES {
            while clients.len() < size {
                let netns = cluster.attached(0, &format!("c{}", clients.len()), "n")?.0.netns;
                let connect = || netns.enter(|| Ok(TcpStream::connect((attached.addresses[0], 5432))?));
                sockets.extend([wait_for("a connection", Duration::from_secs(10), connect)?, listener.accept()?.0]);
                clients.push(netns);
            }

            let listing = median(|| {
                ensure!(cli.run("connections")?["connections"].as_array().is_some_and(|rows| rows.len() >= size));
                Ok(())
            })?;
            let by_hand = median(|| clients.iter().try_for_each(|netns| netns.run("ss", &["-tuan"]).map(drop)))?;
            rows.push(vec![size.to_string(), listing, by_hand, median(|| cli.run("why c0 db:80").map(drop))?]);
        }
        Ok(())
    })?;

    Ok(Section {
        title: "Time of a diagnosis",
        how: format!(
            "Two hosts. Each container on the first host has a connection to a server on the second host, where the \
             commands run. ss runs once in each container. The figures are the median of {RUNS} runs, in ms."
        ),
        header: vec!["containers", "`pontoon connections`", "`ss -tuan`", "`pontoon why`"],
        rows,
    })
}

fn listen(port: u16) -> Result<TcpListener> {
    Ok(TcpListener::bind(("0.0.0.0", port))?)
}

fn median(action: impl Fn() -> Result<()>) -> Result<String> {
    let mut times = Vec::new();
    for _ in 0..RUNS {
        let start = Instant::now();
        action()?;
        times.push(start.elapsed());
    }

    times.sort_unstable();
    Ok(number(ms(percentile(&times, 50))))
}

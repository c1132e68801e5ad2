//! The table and the chart at the top of the report. Both take their figures from the sections.

use std::path::Path;

use anyhow::{Context, Result};
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};
use pontoon_tests::Section;

/// Path of the chart, from the report's folder.
const PICTURE: &str = "pictures/headlines.svg";

/// Sizes in the chart, in pixels.
const ROW_HEIGHT: i32 = 26;
const LABEL_WIDTH: i32 = 520;
const PEER_WIDTH: i32 = 260;

/// Colours of a bar, which also differ without colour vision.
const AHEAD: RGBColor = RGBColor(0, 114, 178);
const BEHIND: RGBColor = RGBColor(230, 159, 0);

/// A measurement, and its comparisons.
struct Headline {
    name: &'static str,
    section: &'static str,
    /// The column after this one has Pontoon's cost over the peer's, and its spread.
    after: &'static str,
    peers: &'static [Peer],
}

struct Peer {
    name: &'static str,
    /// Cells that the row must have. Of several such rows, the last one counts.
    row: &'static [&'static str],
}

const SWARM: Peer = Peer { name: "Swarm", row: &["Swarm"] };
const CONSUL: Peer = Peer { name: "overlay with Consul", row: &["overlay with Consul"] };
const HOST_GW: Peer = Peer { name: "flannel's host-gw layout", row: &["flannel's host-gw layout"] };
const ROUTED: Peer = Peer { name: "routed veth", row: &["routed veth"] };
const FAST_CARD: Peer = Peer { row: &["Pontoon, fast card"], ..ROUTED };

const HEADLINES: [Headline; 12] = [
    Headline {
        name: "a packet",
        section: "Processor time of a packet",
        after: "UDP, 64 bytes",
        peers: &[SWARM, CONSUL, HOST_GW, ROUTED],
    },
    Headline {
        name: "a connection",
        section: "Processor time of a packet",
        after: "connection",
        peers: &[SWARM, ROUTED],
    },
    Headline { name: "bulk TCP", section: "Bulk TCP in frames", after: "TCP, 64 KiB", peers: &[SWARM, ROUTED] },
    Headline {
        name: "a packet, with the fast card",
        section: "The fast card",
        after: "UDP, 64 bytes",
        peers: &[FAST_CARD],
    },
    Headline {
        name: "a round trip, with the fast card",
        section: "The fast card",
        after: "UDP round trip",
        peers: &[FAST_CARD],
    },
    Headline {
        name: "a connection, with the fast card",
        section: "The fast card",
        after: "connection",
        peers: &[FAST_CARD],
    },
    Headline {
        name: "bulk TCP, with the fast card",
        section: "Bulk TCP on other cards",
        after: "all offloads",
        peers: &[FAST_CARD],
    },
    Headline {
        name: "a host's first container",
        section: "`docker run -d` beside Swarm",
        after: "Swarm",
        peers: &[Peer { row: &["the first on its host"], ..SWARM }],
    },
    Headline {
        name: "a further container",
        section: "`docker run -d` beside the overlay with Consul",
        after: CONSUL.name,
        peers: &[Peer { row: &["a further one"], ..CONSUL }],
    },
    Headline {
        name: "a write on three hosts",
        section: "Committed writes",
        after: "etcd wake-ups",
        peers: &[Peer { name: "etcd", row: &["16", "all nodes", "network"] }],
    },
    Headline {
        name: "a failover on three hosts",
        section: "Time from a silent cut of the leader to the next committed write",
        after: "etcd",
        peers: &[Peer { name: "etcd", row: &["p50"] }],
    },
    Headline {
        name: "resident memory",
        section: "Idle memory",
        after: "etcd",
        peers: &[Peer { name: "etcd", row: &["idle: median node, resident MB"] }],
    },
];

/// Pontoon's cost over a peer's.
struct Comparison {
    headline: &'static Headline,
    peer: &'static str,
    ratio: f64,
    spread: String,
}

/// Draws the chart below `folder`, and returns the summary. Both omit the parts that have not run.
pub(crate) fn summary(sections: &[Section], folder: &Path) -> Result<Section> {
    let comparisons = compare(sections)?;
    draw(&comparisons, &folder.join(PICTURE))?;

    let mut summary = table(&comparisons, |headline| format!("[{}](#{})", headline.name, anchor(headline.section)));
    summary.how += &format!("\n\n![The ratios of the table as bars]({PICTURE})");
    Ok(summary)
}

/// Returns the summary for a terminal, without links and without the chart.
pub(crate) fn plain_summary(sections: &[Section]) -> Result<Section> {
    Ok(table(&compare(sections)?, |headline| headline.name.to_owned()))
}

fn table(comparisons: &[Comparison], label: fn(&Headline) -> String) -> Section {
    let row = |Comparison { headline, peer, ratio, spread }: &Comparison| {
        vec![label(headline), (*peer).to_owned(), format!("{ratio:.2}"), spread.clone()]
    };
    Section {
        title: "Summary",
        how: "Pontoon's time or memory over the peer's: below 1, Pontoon is ahead. Round brackets hold the 95 % \
              confidence interval, and square brackets the range of all measured ratios."
            .to_owned(),
        header: vec!["cost of", "peer", "ratio", "spread"],
        rows: comparisons.iter().map(row).collect(),
    }
}

fn compare(sections: &[Section]) -> Result<Vec<Comparison>> {
    let mut comparisons = Vec::new();

    for headline in &HEADLINES {
        let Some(section) = sections.iter().find(|section| section.title == headline.section) else { continue };
        for peer in headline.peers {
            let missing = || format!("the section {:?} has no figure for {}", section.title, peer.name);
            let (ratio, spread) = read_ratio(section, peer, headline.after).with_context(missing)?;
            comparisons.push(Comparison { headline, peer: peer.name, ratio, spread });
        }
    }
    Ok(comparisons)
}

fn read_ratio(section: &Section, peer: &Peer, after: &str) -> Option<(f64, String)> {
    let row = section.rows.iter().rfind(|row| peer.row.iter().all(|wanted| row.iter().any(|cell| cell == wanted)))?;
    let column = section.header.iter().position(|head| *head == after)? + 1;
    let (ratio, spread) = row.get(column)?.split_once(' ')?;
    Some((ratio.parse().ok()?, spread.to_owned()))
}

/// Returns the target of a link to a heading.
fn anchor(title: &str) -> String {
    title.to_lowercase().replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && c != '-', "")
}

/// Draws a bar for each comparison, and a line for the peers.
fn draw(comparisons: &[Comparison], path: &Path) -> Result<()> {
    let end_of = |ratio: f64| LABEL_WIDTH + (ratio * f64::from(PEER_WIDTH)) as i32;
    let right = end_of(comparisons.iter().map(|comparison| comparison.ratio).fold(1.0, f64::max)) + 50;
    let bottom = ROW_HEIGHT * (i32::try_from(comparisons.len())? + 1);
    let font = |side: HPos| TextStyle::from(("sans-serif", 17)).pos(Pos::new(side, VPos::Center));

    let picture = SVGBackend::new(path, (right.try_into()?, bottom.try_into()?)).into_drawing_area();
    picture.fill(&WHITE)?;

    for (row, Comparison { headline, peer, ratio, .. }) in (1..).zip(comparisons) {
        let middle = row * ROW_HEIGHT + ROW_HEIGHT / 2;
        let colour = if *ratio < 1.0 { AHEAD } else { BEHIND };
        let label = format!("{}, beside {peer}: {ratio:.2}", headline.name);

        picture.draw_text(&label, &font(HPos::Right), (LABEL_WIDTH - 8, middle))?;
        picture.draw(&Rectangle::new([(LABEL_WIDTH, middle - 9), (end_of(*ratio), middle + 9)], colour.filled()))?;
    }

    picture.draw_text("the peer", &font(HPos::Center), (end_of(1.0), ROW_HEIGHT / 2))?;
    picture.draw(&PathElement::new([(end_of(1.0), ROW_HEIGHT), (end_of(1.0), bottom)], BLACK))?;
    Ok(picture.present()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(rows: &[[&str; 3]]) -> [Section; 1] {
        let rows = rows.iter().map(|row| row.map(str::to_owned).to_vec()).collect();
        [Section {
            title: "Bulk TCP in frames",
            how: String::new(),
            header: vec!["path", "TCP, 64 KiB", "ratio"],
            rows,
        }]
    }

    #[test]
    fn a_cheaper_peer_gives_a_ratio_above_1() {
        let found = compare(&bulk(&[["routed veth", "", "2.00 (1.90 to 2.10)"], ["Swarm", "", "0.25 (0.20 to 0.30)"]]))
            .unwrap();
        let ratios: Vec<_> = found.iter().map(|comparison| (comparison.peer, comparison.ratio)).collect();
        assert_eq!(ratios, [("Swarm", 0.25), ("routed veth", 2.0)]);
        assert_eq!(found[1].spread, "(1.90 to 2.10)");
    }

    #[test]
    fn a_missing_peer_is_an_error() {
        let error = compare(&bulk(&[["Swarm", "", "0.25 (0.20 to 0.30)"]])).err().unwrap();
        assert_eq!(error.to_string(), r#"the section "Bulk TCP in frames" has no figure for routed veth"#);
    }
}

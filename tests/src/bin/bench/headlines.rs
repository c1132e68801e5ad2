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
const LABEL_WIDTH: i32 = 470;
const PEER_WIDTH: i32 = 260;

/// Colours of a bar, which also differ without colour vision.
const AHEAD: RGBColor = RGBColor(0, 114, 178);
const BEHIND: RGBColor = RGBColor(230, 159, 0);

/// Place of a comparison in its row.
#[derive(Clone, Copy)]
enum Cells {
    /// The column after this one begins with Pontoon's cost over the peer's.
    RatioAfter(&'static str),
    /// The first column over the second one is Pontoon's cost over the peer's.
    Quotient(&'static str, &'static str),
}

/// A measurement, and its comparisons.
struct Headline {
    name: &'static str,
    section: &'static str,
    cells: Cells,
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

const HEADLINES: [Headline; 8] = [
    Headline {
        name: "a packet",
        section: "Processor time of a packet",
        cells: Cells::RatioAfter("UDP, 64 bytes"),
        peers: &[SWARM, CONSUL, HOST_GW, ROUTED],
    },
    Headline {
        name: "a connection",
        section: "Processor time of a packet",
        cells: Cells::RatioAfter("connection"),
        peers: &[SWARM, ROUTED],
    },
    Headline {
        name: "bulk TCP",
        section: "Bulk TCP in frames",
        cells: Cells::RatioAfter("TCP, 64 KiB"),
        peers: &[SWARM, ROUTED],
    },
    Headline {
        name: "a host's first container",
        section: "`docker run -d` on a network",
        cells: Cells::Quotient("Pontoon", "Swarm"),
        peers: &[Peer { row: &["p50"], ..SWARM }],
    },
    Headline {
        name: "a further container",
        section: "`docker run -d` beside the overlay with Consul",
        cells: Cells::Quotient("Pontoon", CONSUL.name),
        peers: &[Peer { row: &["a further one"], ..CONSUL }],
    },
    Headline {
        name: "a write on three hosts",
        section: "Committed writes",
        cells: Cells::Quotient("etcd writes/s", "writes/s"),
        peers: &[Peer { name: "etcd", row: &["16", "all nodes", "network"] }],
    },
    Headline {
        name: "a failover on three hosts",
        section: "Time from a silent cut of the leader to the next committed write",
        cells: Cells::Quotient("Pontoon", "etcd"),
        peers: &[Peer { name: "etcd", row: &["p50"] }],
    },
    Headline {
        name: "resident memory",
        section: "Idle memory",
        cells: Cells::Quotient("pontoond", "etcd"),
        peers: &[Peer { name: "etcd", row: &["idle: leader, resident MB"] }],
    },
];

/// Pontoon's cost over a peer's.
struct Comparison {
    headline: &'static Headline,
    peer: &'static str,
    ratio: f64,
}

/// Draws the chart below `folder`, and returns the summary. Both omit the parts that have not run.
pub(crate) fn summary(sections: &[Section], folder: &Path) -> Result<Section> {
    let comparisons = compare(sections)?;
    draw(&comparisons, &folder.join(PICTURE))?;

    let row = |Comparison { headline, peer, ratio }: &Comparison| {
        let link = format!("[{}](#{})", headline.name, anchor(headline.section));
        vec![link, (*peer).to_owned(), format!("{ratio:.2}")]
    };
    Ok(Section {
        title: "Summary",
        how: format!(
            "Pontoon's time or memory over the peer's: below 1, Pontoon is ahead.\n\n\
             ![The ratios of the table as bars]({PICTURE})"
        ),
        header: vec!["cost of", "peer", "ratio"],
        rows: comparisons.iter().map(row).collect(),
    })
}

fn compare(sections: &[Section]) -> Result<Vec<Comparison>> {
    let mut comparisons = Vec::new();

    for headline in &HEADLINES {
        let Some(section) = sections.iter().find(|section| section.title == headline.section) else { continue };
        for peer in headline.peers {
            let missing = || format!("the section {:?} has no figure for {}", section.title, peer.name);
            let ratio = read_ratio(section, peer, headline.cells).with_context(missing)?;
            comparisons.push(Comparison { headline, peer: peer.name, ratio });
        }
    }
    Ok(comparisons)
}

fn read_ratio(section: &Section, peer: &Peer, cells: Cells) -> Option<f64> {
    let row = section.rows.iter().rfind(|row| peer.row.iter().all(|wanted| row.iter().any(|cell| cell == wanted)))?;
    let column = |name: &str| section.header.iter().position(|head| *head == name);
    let figure = |column: usize| row.get(column)?.split(' ').next()?.replace(',', "").parse::<f64>().ok();

    match cells {
        Cells::RatioAfter(name) => figure(column(name)? + 1),
        Cells::Quotient(first, second) => Some(figure(column(first)?)? / figure(column(second)?)?),
    }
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

    for (row, Comparison { headline, peer, ratio }) in (1..).zip(comparisons) {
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
        let found =
            compare(&bulk(&[["routed veth", "1,000", "2.00 (1.90 to 2.10)"], ["Swarm", "8,000", "0.25"]])).unwrap();
        let ratios: Vec<_> = found.iter().map(|comparison| (comparison.peer, comparison.ratio)).collect();
        assert_eq!(ratios, [("Swarm", 0.25), ("routed veth", 2.0)]);
    }

    #[test]
    fn a_missing_peer_is_an_error() {
        let error = compare(&bulk(&[["Swarm", "8,000", "0.25"]])).err().unwrap();
        assert_eq!(error.to_string(), r#"the section "Bulk TCP in frames" has no figure for routed veth"#);
    }
}

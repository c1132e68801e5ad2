//! Curves of the figures against the size of the cluster, as SVG.

use std::path::Path;

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;

use super::Figures;

/// Width and height of a chart, in pixels.
const CHART: (u32, u32) = (440, 240);

/// Name of a curve, and the figure that the curve shows.
type Curve = (&'static str, fn(&Figures) -> f64);
/// Title of a horizontal axis, and the figures along the axis.
type Axis<'a> = (&'a str, &'a [(f64, &'a Figures)]);

/// Title and curves of each row of charts.
const ROWS: [(&str, &[Curve]); 4] = [
    ("commit to programmed, ms", &[("p50", |at| at.p50_ms), ("p99", |at| at.p99_ms)]),
    ("processor time, ms", &[("leader", |at| at.leader_ms), ("busiest member", |at| at.member_ms)]),
    ("memory, MiB", &[("each node", |at| at.node_mib)]),
    ("traffic, KiB", &[("all nodes", |at| at.wire_kib)]),
];

/// Writes a picture with a column of charts for each axis.
pub(super) fn draw(path: &Path, axes: [Axis<'_>; 2]) -> Result<()> {
    let picture = SVGBackend::new(path, (CHART.0 * 2, CHART.1 * ROWS.len() as u32)).into_drawing_area();
    picture.fill(&WHITE)?;
    let charts = ROWS.into_iter().flat_map(|row| axes.map(|axis| (row, axis)));
    for (area, (row, axis)) in picture.split_evenly((ROWS.len(), axes.len())).iter().zip(charts) {
        chart(area, row, axis)?;
    }
    Ok(picture.present()?)
}

fn chart(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    (title, curves): (&str, &[Curve]),
    (unit, points): Axis<'_>,
) -> Result<()> {
    let right = points.iter().map(|(size, _)| *size).fold(0.0, f64::max);
    let top = curves.iter().flat_map(|(_, figure)| points.iter().map(|(_, at)| figure(at))).fold(0.0, f64::max);
    let mut chart = ChartBuilder::on(area);
    chart.margin(12).x_label_area_size(36).y_label_area_size(50);
    let mut chart = chart.build_cartesian_2d(0.0..right * 1.05, 0.0..top * 1.4)?;
    let mut mesh = chart.configure_mesh();
    mesh.max_light_lines(0).x_labels(6).y_labels(6).x_label_formatter(&|size| format!("{size:.0}"));
    mesh.label_style(("sans-serif", 14)).x_desc(unit).y_desc(title).draw()?;
    for ((name, figure), colour) in curves.iter().zip([BLUE, RED]) {
        let line = LineSeries::new(points.iter().map(|(size, at)| (*size, figure(at))), colour.filled()).point_size(3);
        chart.draw_series(line)?.label(*name).legend(move |(x, y)| PathElement::new([(x, y), (x + 16, y)], colour));
    }
    Ok(chart
        .configure_series_labels()
        .label_font(("sans-serif", 14))
        .position(SeriesLabelPosition::UpperLeft)
        .draw()?)
}

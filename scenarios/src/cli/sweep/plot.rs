//! Draws a sweep as an SVG, with one panel for each figure and one line for each series of variants.

use super::variant::{Axis, Variant};
use crate::charts::figures::FIGURES;
use crate::charts::{escaped, round_up};
use crate::output_file::PLOT_BEGINNING;

/// Okabe and Ito's colours, which colour-blind readers can tell apart.
const COLOURS: [&str; 6] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9"];
const COLUMNS: usize = 3;
/// The height of a panel's plotting area, and the horizontal and vertical space between two of them.
const HEIGHT: usize = 130;
const GAP: usize = 76;

/// Returns the plot of `series`, which all have the same values on `axis`. The values are evenly spaced.
pub(super) fn svg(axis: &Axis, series: &[&[Variant]]) -> String {
    let first = series[0];
    let steps = first.len();
    let step = first.iter().map(|variant| 7 * variant.label.len() + 8).fold(250 / steps, usize::max);
    let width = COLUMNS * (step * steps + GAP);
    let height = 70 + FIGURES.len().div_ceil(COLUMNS) * (HEIGHT + GAP);
    let mut svg = format!(
        "{PLOT_BEGINNING}\n<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' \
         viewBox='0 0 {width} {height}' font-family='sans-serif' font-size='11' fill='#1c2330'>\n\
         <rect width='100%' height='100%' fill='#fff'/>\n<text x='16' y='26' font-size='16' font-weight='bold'>"
    );
    if axis.steps > 1 {
        for (variants, colour) in series.iter().zip(COLOURS.iter().cycle()) {
            svg += &format!("<tspan fill='{colour}'>● {} </tspan>", variants[0].source.scenario.name);
        }
    }
    let title = escaped(&(axis.name() + &axis.settings()));
    let seeds = first[0].seeds;
    svg += &format!("by {title}</text>\n<text x='16' y='46'>Lower is better. ");
    svg += &format!("Line: median of {seeds} seeds. Band: up to their 90th percentile.");
    if series.iter().copied().flatten().any(is_doubtful) {
        svg += " Hollow point: some runs failed or are inconclusive.";
    }
    svg += "</text>\n";
    for index in 0..FIGURES.len() {
        let x = 56 + index % COLUMNS * (step * steps + GAP);
        let y = 92 + index / COLUMNS * (HEIGHT + GAP);
        svg += &format!("<g transform='translate({x} {y})'>\n{}</g>\n", panel(index, axis, step, series));
    }
    svg + "</svg>\n"
}

/// Draws the figure at `index`, with `step` pixels for each value.
fn panel(index: usize, axis: &Axis, step: usize, series: &[&[Variant]]) -> String {
    let highest = series.iter().copied().flatten().map(|variant| variant.runs.summary(index)[1]).fold(1.0, f64::max);
    let tick = round_up((highest / 5.0).ceil() as u64) as f64;
    let ticks = (highest / tick).ceil();
    let width = step * series[0].len();
    let x = |place: usize| place * step + step / 2;
    let y = |value: f64| (HEIGHT as f64 * (1.0 - value / (ticks * tick))).round();
    let centred = |x, y, text: &str| format!("<text x='{x}' y='{y}' text-anchor='middle'>{text}</text>\n");
    let mut svg = format!("<text y='-12' font-size='13' font-weight='bold'>{}</text>\n", FIGURES[index].1);
    for value in (0..=ticks as u32).map(|number| f64::from(number) * tick) {
        svg += &format!("<path d='M0 {}h{width}' stroke='#dfe3e9'/>", y(value));
        svg += &format!("<text x='-6' y='{}' text-anchor='end'>{value}</text>\n", y(value) + 4.0);
    }
    svg.extend(series[0].iter().enumerate().map(|(place, it)| centred(x(place), HEIGHT + 16, &escaped(&it.label))));
    svg += &centred(width / 2, HEIGHT + 32, &escaped(&axis.name()));
    for (variants, colour) in series.iter().zip(COLOURS.iter().cycle()) {
        let point =
            |place: usize, rank: usize| format!("{},{} ", x(place), y(variants[place].runs.summary(index)[rank]));
        let places = Vec::from_iter((0..variants.len()).filter(|place| variants[*place].runs.count() > 0));
        for line in places.chunk_by(|one, next| one / axis.steps_per_line == next / axis.steps_per_line) {
            let medians: String = line.iter().map(|place| point(*place, 0)).collect();
            let highs: String = line.iter().rev().map(|place| point(*place, 1)).collect();
            svg += &format!("<polygon fill='{colour}' opacity='.15'\npoints='{medians}\n{highs}'/>\n");
            svg += &format!("<polyline fill='none' stroke='{colour}' stroke-width='2'\npoints='{medians}'/>\n");
        }
        for place in places {
            let variant = &variants[place];
            let median = variant.runs.summary(index)[0];
            let fill = if is_doubtful(variant) { "#fff" } else { colour };
            svg += &format!("<circle cx='{}' cy='{}' r='3' fill='{fill}' stroke='{colour}'>", x(place), y(median));
            svg += &format!("<title>{}</title></circle>\n", variant.runs.cell(index));
        }
    }
    svg
}

fn is_doubtful(variant: &Variant) -> bool {
    variant.failures > 0 || variant.valid < variant.seeds
}

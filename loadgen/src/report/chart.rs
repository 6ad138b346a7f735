//! Line and bar charts as inline SVG, coloured by the page's stylesheet. A chart with fewer than
//! two points is omitted.

use maud::{Html, html};

const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 290.0;
const LEFT: f64 = 64.0;
const RIGHT: f64 = 14.0;
const TOP: f64 = 30.0;
const BOTTOM: f64 = 26.0;
/// Number of series colours.
const COLOURS: usize = 4;

/// One series of a line chart.
pub(crate) struct ChartSeries<'a> {
    pub name: &'a str,
    pub points: Vec<(f64, f64)>,
}

/// The scale of an axis.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Scale {
    Linear,
    /// Base-10 logarithmic.
    Log,
    /// Percentile scale: 0.9, 0.99 and 0.999 are equally spaced.
    Nines,
}

/// A scale and its tick label formatter.
pub(crate) type Axis = (Scale, fn(f64) -> String);

/// A line chart, with event markers on the x axis and limits on the y axis.
pub(crate) struct Chart<'a> {
    pub lines: Vec<ChartSeries<'a>>,
    pub x: Axis,
    pub y: Axis,
    pub events: Vec<(f64, String)>,
    pub limits: Vec<(String, f64)>,
}

impl Scale {
    fn place(self, value: f64) -> f64 {
        match self {
            Scale::Linear => value,
            Scale::Log => value.max(1e-3).log10(),
            Scale::Nines => -(1.0 - value).max(1e-9).log10(),
        }
    }

    /// Returns the positions and labels of an axis's ticks.
    fn marks(self, low: f64, high: f64, text: fn(f64) -> String) -> Vec<(f64, String)> {
        match self {
            Scale::Linear => {
                let step = nice_step(high - low);
                let first = (low / step).ceil() as i32;
                let last = (high / step).floor() as i32;
                (first..=last)
                    .map(|mark| step * f64::from(mark))
                    .map(|at| (at, text(at)))
                    .collect()
            }
            Scale::Log => (low.ceil() as i32..=high.floor() as i32)
                .map(|at| (f64::from(at), text(10f64.powi(at))))
                .collect(),
            Scale::Nines => (0..=high.floor() as i32)
                .map(|nines| {
                    let text = match nines {
                        0 => "0 %".into(),
                        1 => "90 %".into(),
                        2 => "99 %".into(),
                        _ => format!("99.{} %", "9".repeat(nines as usize - 2)),
                    };
                    (f64::from(nines), text)
                })
                .collect(),
        }
    }
}

/// Returns a step of 1, 2 or 5 times a power of ten that gives about five ticks.
fn nice_step(range: f64) -> f64 {
    let raw = (range / 5.0).max(1e-9);
    let power = 10f64.powf(raw.log10().floor());
    [1.0, 2.0, 5.0, 10.0]
        .map(|factor| factor * power)
        .into_iter()
        .find(|step| *step >= raw)
        .unwrap_or(raw)
}

/// Formats a coordinate.
fn tenths(value: f64) -> String {
    format!("{value:.1}")
}

/// Returns the class that gives a series its colour.
fn series_class(number: usize) -> String {
    format!("s{}", number % COLOURS)
}

/// Maps scaled values to SVG coordinates.
struct PlotArea {
    x: (f64, f64),
    y: (f64, f64),
}

impl PlotArea {
    fn px(&self, at: f64) -> f64 {
        LEFT + (at - self.x.0) / (self.x.1 - self.x.0).max(1e-9) * (WIDTH - LEFT - RIGHT)
    }

    fn py(&self, at: f64) -> f64 {
        HEIGHT - BOTTOM - (at - self.y.0) / (self.y.1 - self.y.0) * (HEIGHT - BOTTOM - TOP)
    }
}

impl Chart<'_> {
    pub(crate) fn new(lines: Vec<ChartSeries<'_>>, x: Axis, y: Axis) -> Chart<'_> {
        Chart {
            lines,
            x,
            y,
            events: Vec::new(),
            limits: Vec::new(),
        }
    }

    /// Renders the chart, or nothing if it has fewer than two points.
    pub(crate) fn svg(&self) -> Html {
        let x = self.x.0;
        let y = self.y.0;
        let placed: Vec<Vec<(f64, f64)>> = self
            .lines
            .iter()
            .map(|line| {
                line.points
                    .iter()
                    .map(|(at, value)| (x.place(*at), y.place(*value)))
                    .collect()
            })
            .collect();
        if placed.iter().flatten().count() < 2 {
            return Html::default();
        }
        let frame = self.frame(&placed);
        let path = |points: &[(f64, f64)]| {
            let point = |(at, value): &_| format!("{:.1},{:.1}", frame.px(*at), frame.py(*value));
            points.iter().map(point).collect::<Vec<_>>().join(" ")
        };
        let names: Vec<&str> = self.lines.iter().map(|line| line.name).collect();
        canvas(html! {
            (grid(&frame, self.y))
            @for (at, label) in x.marks(frame.x.0, frame.x.1, self.x.1) {
                (x_label(frame.px(at), &label))
            }
            @for (number, points) in placed.iter().enumerate() {
                polyline class=(series_class(number)) points=(path(points)) {}
            }
            @for (at, label) in &self.events {
                (event_line(frame.px(x.place(*at)), label))
            }
            @for (label, limit) in &self.limits {
                @let at = frame.py(y.place(*limit));
                (horizontal_line("limit", at))
                text class="limit" x=(LEFT + 6.0) y=(tenths(at - 6.0)) { (label) }
            }
            (legend(&names))
        })
    }

    fn frame(&self, placed: &[Vec<(f64, f64)>]) -> PlotArea {
        let edge = |values: &mut dyn Iterator<Item = f64>| {
            values.fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), value| {
                (low.min(value), high.max(value))
            })
        };
        let limits = self.limits.iter().map(|(_, limit)| self.y.0.place(*limit));
        let x = edge(&mut placed.iter().flatten().map(|point| point.0));
        let (low, high) = edge(&mut placed.iter().flatten().map(|point| point.1).chain(limits));
        let y = match self.y.0 {
            Scale::Linear => (0.0, if high > 0.0 { high * 1.05 } else { 1.0 }),
            _ => (low.floor(), high.ceil().max(low.floor() + 1.0)),
        };
        PlotArea { x, y }
    }
}

fn canvas(content: Html) -> Html {
    html! { svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } role="img" { (content) } }
}

/// Draws the ticks of the y axis as labelled lines.
fn grid(frame: &PlotArea, (scale, format): Axis) -> Html {
    html! {
        @for (at, label) in scale.marks(frame.y.0, frame.y.1, format) {
            @let at = frame.py(at);
            (horizontal_line("grid", at))
            text x=(LEFT - 8.0) y=(tenths(at + 4.0)) text-anchor="end" { (label) }
        }
    }
}

fn horizontal_line(class: &str, y: f64) -> Html {
    html! { line class=(class) x1=(LEFT) x2=(WIDTH - RIGHT) y1=(tenths(y)) y2=(tenths(y)) {} }
}

fn x_label(x: f64, label: &str) -> Html {
    html! { text x=(tenths(x)) y=(HEIGHT - 6.0) text-anchor="middle" { (label) } }
}

/// Draws an event as a labelled vertical line.
fn event_line(x: f64, label: &str) -> Html {
    // Put the label on the side with more space.
    let (label_x, anchor) = if x > WIDTH * 0.6 {
        (x - 6.0, "end")
    } else {
        (x + 6.0, "start")
    };
    let short: String = label.chars().take(60).collect();
    html! {
        line class="event" x1=(tenths(x)) x2=(tenths(x)) y1=(TOP) y2=(HEIGHT - BOTTOM) {
            title { (label) }
        }
        text class="event" x=(tenths(label_x)) y=(TOP + 11.0) text-anchor=(anchor) { (short) }
    }
}

/// Renders grouped bars. Each group has a label and one percentage per name.
pub(crate) fn bars(names: &[&str], groups: &[(String, Vec<f64>)]) -> Html {
    let most = groups
        .iter()
        .flat_map(|(_, values)| values)
        .copied()
        .fold(0.0, f64::max);
    if groups.len() < 2 || most <= 0.0 {
        return Html::default();
    }
    let room = (WIDTH - LEFT - RIGHT) / groups.len() as f64;
    let top = nice_step(most * 5.0);
    let frame = PlotArea {
        x: (0.0, 1.0),
        y: (0.0, top),
    };
    let width = (room * 0.8 / names.len() as f64).min(60.0);
    // Skip labels so that they do not overlap.
    let every = groups.len().div_ceil(14);
    canvas(html! {
        (grid(&frame, (Scale::Linear, |percent| format!("{percent:.0} %"))))
        @for (number, (label, values)) in groups.iter().enumerate() {
            @let middle = LEFT + room * (number as f64 + 0.5);
            @for (side, value) in values.iter().enumerate() {
                @let x = middle + width * (side as f64 - values.len() as f64 / 2.0);
                @let y = frame.py(*value);
                rect class=(series_class(side)) x=(tenths(x)) y=(tenths(y))
                    width=(tenths(width - 2.0)) height=(tenths(HEIGHT - BOTTOM - y)) rx="2" {
                    title { (format!("up to {label}: {value:.2} %")) }
                }
            }
            @if number % every == 0 { (x_label(middle, label)) }
        }
        @if names.len() > 1 { (legend(names)) }
    })
}

fn legend(names: &[&str]) -> Html {
    let starts = names.iter().scan(LEFT, |next, name| {
        let start = *next;
        *next += 42.0 + 7.0 * name.chars().count() as f64;
        Some(start)
    });
    html! {
        @for (number, (name, x)) in names.iter().zip(starts).enumerate() {
            rect class=(series_class(number)) x=(x) y="8" width="12" height="4" rx="2" {}
            text x=(x + 18.0) y="14" { (name) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(value: f64) -> String {
        format!("{value}")
    }

    #[test]
    fn axis_ticks_are_round_numbers() {
        let marks: Vec<f64> = Scale::Linear
            .marks(0.0, 47.0, number)
            .into_iter()
            .map(|(at, _)| at)
            .collect();
        assert_eq!(marks, [0.0, 10.0, 20.0, 30.0, 40.0]);
        let nines: Vec<String> = Scale::Nines
            .marks(0.0, 3.2, number)
            .into_iter()
            .map(|(_, text)| text)
            .collect();
        assert_eq!(nines, ["0 %", "90 %", "99 %", "99.9 %"]);
        assert_eq!(Scale::Nines.marks(0.0, 5.0, number)[5].1, "99.999 %");
    }

    #[test]
    fn a_limit_above_all_series_is_still_drawn() {
        let lines = vec![ChartSeries {
            name: "p99",
            points: vec![(1.0, 100.0), (2.0, 200.0)],
        }];
        let axis = (Scale::Linear, number as fn(f64) -> String);
        let svg = Chart {
            lines,
            x: axis,
            y: axis,
            events: Vec::new(),
            limits: vec![("p99<1ms".into(), 1000.0)],
        }
        .svg()
        .into_string();
        assert!(
            svg.contains("p99&lt;1ms") && !svg.contains("y1=\"-"),
            "{svg}"
        );
    }
}

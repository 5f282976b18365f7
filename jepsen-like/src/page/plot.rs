//! Draws the plots of a report as SVG. All plots of one width share their time axis.

use std::io;

use plotters::coord::Shift;
use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint};
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;

use super::digest::{Digest, Interval, Lane, Latency, Series, Statistics};
use super::model::Role;
use super::text::printable;

pub(super) const MEDIAN: RGBColor = RGBColor(37, 99, 235);
pub(super) const SLOWEST: RGBColor = RGBColor(147, 180, 245);
pub(super) const FAILED: RGBColor = RGBColor(220, 38, 38);
pub(super) const UNKNOWN: RGBColor = RGBColor(147, 51, 234);
pub(super) const FAULT: RGBColor = RGBColor(245, 158, 11);
const GRID: RGBColor = RGBColor(128, 138, 153);
/// Later roles are drawn over earlier ones, so that a short outage stays visible in a long run.
pub(super) const ROLES: [(Role, &str, RGBColor); 5] = [
    (Role::Follower, "follower", RGBColor(167, 219, 190)),
    (Role::Leader, "leader", RGBColor(21, 128, 76)),
    (Role::Drained, "drained", RGBColor(56, 189, 248)),
    (Role::Leaderless, "knows no leader", RGBColor(236, 112, 170)),
    (Role::Down, "no response", RGBColor(88, 98, 114)),
];

const FONT: (&str, u32) = ("sans-serif", 14);
/// The estimated width of a character of [`FONT`]. This and the following sizes are in pixels.
const CHARACTER_WIDTH: f64 = 6.5;
const LABELS_WIDTH: u32 = 54;
const RIGHT_MARGIN: u32 = 18;
const TIME_AXIS_HEIGHT: u32 = 22;
const LATENCY_HEIGHT: u32 = 88;
const FAILURES_HEIGHT: u32 = 34;
const LANE_HEIGHT: u32 = 38;
/// The row above the lanes, which names the faults.
const FAULT_NAMES_HEIGHT: u32 = 18;
/// The latency axis begins here, in milliseconds.
const LATENCY_MIN: f64 = 0.1;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Drawn = Result<(), DrawingAreaErrorKind<io::Error>>;
type Point = (f64, f64);

/// Draws the plots of one report at one width.
pub(super) struct Plotter<'a> {
    pub(super) digest: &'a Digest,
    pub(super) width: u32,
}

impl Plotter<'_> {
    /// Plots the latency of a series above its failures.
    pub(super) fn series(&self, series: &Series) -> io::Result<String> {
        self.svg(LATENCY_HEIGHT + FAILURES_HEIGHT + TIME_AXIS_HEIGHT, |area| {
            let (upper, lower) = area.split_vertically(LATENCY_HEIGHT);
            self.draw_latency(&upper, series)?;
            self.draw_failures(&lower, series)
        })
    }

    /// Plots a lane for each peer, with its roles and the faults that affected it.
    pub(super) fn lanes(&self) -> io::Result<String> {
        let count = u32::try_from(self.digest.lanes.len()).map_err(io::Error::other)?;
        let height = FAULT_NAMES_HEIGHT + count * LANE_HEIGHT;
        self.svg(height + TIME_AXIS_HEIGHT, |area| self.draw_lanes(area, f64::from(height)))
    }

    fn svg(&self, height: u32, draw: impl FnOnce(&Area<'_>) -> Drawn) -> io::Result<String> {
        let mut svg = String::new();
        {
            let area = SVGBackend::with_string(&mut svg, (self.width, height)).into_drawing_area();
            draw(&area).and_then(|()| area.present()).map_err(io::Error::other)?;
        }
        Ok(svg)
    }

    fn draw_latency(&self, area: &Area<'_>, series: &Series) -> Drawn {
        let slowest = series.total.latency_ms.map_or(0.0, |latency| latency.max);
        let top = 10_f64.powf(slowest.max(100.0).log10().ceil());
        let mut chart = ChartBuilder::on(area)
            .margin_top(7)
            .margin_bottom(8)
            .margin_right(RIGHT_MARGIN)
            .y_label_area_size(LABELS_WIDTH)
            .build_cartesian_2d(self.time_axis(), (LATENCY_MIN..top).log_scale())?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .bold_line_style(GRID.mix(0.2))
            .axis_style(TRANSPARENT)
            .label_style(FONT)
            .y_labels(6)
            .y_label_formatter(&|milliseconds| latency_label(*milliseconds))
            .draw()?;
        chart.draw_series([self.shade(LATENCY_MIN, top)])?;
        let slowest = self.lines(series, |latency| latency.max);
        chart.draw_series(slowest.into_iter().map(|line| PathElement::new(line, SLOWEST)))?;
        let median = self.lines(series, |latency| latency.median);
        let style = MEDIAN.stroke_width(2);
        chart.draw_series(median.into_iter().map(|line| PathElement::new(line, style)))?;
        Ok(())
    }

    fn draw_failures(&self, area: &Area<'_>, series: &Series) -> Drawn {
        let mut chart = ChartBuilder::on(area)
            .margin_top(4)
            .margin_right(RIGHT_MARGIN)
            .x_label_area_size(TIME_AXIS_HEIGHT)
            .y_label_area_size(LABELS_WIDTH)
            .build_cartesian_2d(self.time_axis(), 0.0..100.0)?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .bold_line_style(GRID.mix(0.2))
            .axis_style(GRID.mix(0.5))
            .label_style(FONT)
            .y_labels(2)
            .y_label_formatter(&|percent| format!("{percent:.0} %"))
            .x_label_formatter(&|seconds| time_label(*seconds))
            .draw()?;
        let unknown = self.bars(series, Statistics::unsuccessful);
        let failed = self.bars(series, |statistics| statistics.failed);
        chart.draw_series([
            self.shade(0.0, 100.0),
            Polygon::new(unknown, UNKNOWN),
            Polygon::new(failed, FAILED),
        ])?;
        Ok(())
    }

    /// The vertical axis counts pixels upward from the time axis.
    fn draw_lanes(&self, area: &Area<'_>, height: f64) -> Drawn {
        let mut chart = ChartBuilder::on(area)
            .margin_left(LABELS_WIDTH)
            .margin_right(RIGHT_MARGIN)
            .x_label_area_size(TIME_AXIS_HEIGHT)
            .build_cartesian_2d(self.time_axis(), 0.0..height)?;
        chart
            .configure_mesh()
            .disable_mesh()
            .axis_style(GRID.mix(0.5))
            .label_style(FONT)
            .x_label_formatter(&|seconds| time_label(*seconds))
            .draw()?;
        let mut top = height - f64::from(FAULT_NAMES_HEIGHT);
        chart.draw_series([self.shade(0.0, top)])?;
        let names = self.fault_names().into_iter();
        chart.draw_series(names.map(|(at, name)| Text::new(name, (at, height - 4.0), FONT)))?;
        for lane in &self.digest.lanes {
            chart.draw_series(self.lane(lane, top - 32.0, top - 17.0))?;
            chart.draw_series([Text::new(label(&lane.peer), (0.0, top - 4.0), FONT)])?;
            top -= f64::from(LANE_HEIGHT);
        }
        Ok(())
    }

    fn lane(&self, lane: &Lane, bottom: f64, top: f64) -> Vec<Polygon<Point>> {
        let mut shapes = Vec::new();
        for (role, _, color) in ROLES {
            let tenures = lane.roles.iter().filter(|tenure| tenure.role == role);
            let outline = self.bands(tenures.map(|tenure| tenure.interval), bottom, top);
            shapes.push(Polygon::new(outline, color));
        }
        let faults = self.digest.faults.iter().filter(|fault| fault.peers.contains(&lane.peer));
        let outline = self.bands(faults.map(|fault| fault.interval), bottom - 4.0, bottom - 1.0);
        shapes.push(Polygon::new(outline, FAULT));
        shapes
    }

    /// The kinds of the faults with their times, as far as there is room for them.
    fn fault_names(&self) -> Vec<(f64, String)> {
        let mut faults: Vec<_> = self.digest.faults.iter().collect();
        faults.sort_by(|one, other| one.interval.from.total_cmp(&other.interval.from));
        let mut names = Vec::new();
        let mut free_from = 0.0;
        for fault in &faults {
            let name = label(&fault.kind);
            let pixels = CHARACTER_WIDTH * (name.chars().count() + 1) as f64;
            let end = fault.interval.from + pixels * self.seconds_per_pixel();
            if fault.interval.from >= free_from && end <= self.digest.seconds {
                names.push((fault.interval.from, name));
                free_from = end;
            }
        }
        // A few names over many faults would seem to name all of them.
        if names.len() * 2 < faults.len() {
            names.clear();
        }
        names
    }

    fn shade(&self, bottom: f64, top: f64) -> Polygon<Point> {
        let intervals = self.digest.faults.iter().map(|fault| fault.interval);
        Polygon::new(self.bands(intervals, bottom, top), FAULT.mix(0.16))
    }

    /// One outline for all intervals. Those that touch on screen are merged, so the plot's width bounds its size.
    fn bands(
        &self,
        intervals: impl Iterator<Item = Interval>,
        bottom: f64,
        top: f64,
    ) -> Vec<Point> {
        let pixel = self.seconds_per_pixel();
        let mut intervals: Vec<Interval> = intervals.collect();
        intervals.sort_by(|one, other| one.from.total_cmp(&other.from));
        let mut merged: Vec<Interval> = Vec::new();
        for interval in intervals {
            let to = interval.to.max(interval.from + pixel);
            match merged.last_mut() {
                Some(last) if interval.from < last.to + pixel => last.to = last.to.max(to),
                Some(_) | None => merged.push(Interval { from: interval.from, to }),
            }
        }
        merged.into_iter().flat_map(|interval| corners(interval, bottom, top)).collect()
    }

    /// One outline for the percentage of each slice's requests that `count` selects.
    fn bars(&self, series: &Series, count: impl Fn(&Statistics) -> usize) -> Vec<Point> {
        /// A single failure among many requests must still be visible.
        const PERCENT_MIN: f64 = 12.0;
        let mut outline = Vec::new();
        for slice in series.slices.iter().filter(|slice| count(&slice.statistics) > 0) {
            let all = slice.statistics.ok + slice.statistics.unsuccessful();
            let percent = 100.0 * count(&slice.statistics) as f64 / all as f64;
            let length = self.digest.slice_seconds.max(self.seconds_per_pixel());
            let interval = Interval { from: slice.from, to: slice.from + length };
            outline.extend(corners(interval, 0.0, percent.max(PERCENT_MIN)));
        }
        outline
    }

    /// The lines of one measure of latency. A line ends at a slice in which no request succeeded.
    fn lines(&self, series: &Series, measure: impl Fn(Latency) -> f64) -> Vec<Vec<Point>> {
        let slice_seconds = self.digest.slice_seconds;
        let runs = series.slices.split(|slice| slice.statistics.latency_ms.is_none());
        let lines = runs.filter(|run| !run.is_empty()).map(|run| {
            let points = run.iter().filter_map(|slice| {
                let latency = measure(slice.statistics.latency_ms?).max(LATENCY_MIN);
                Some((slice.from + slice_seconds / 2.0, latency))
            });
            let mut line: Vec<Point> = points.collect();
            // A single point would draw nothing.
            if let [(time, latency)] = *line.as_slice() {
                line.push((time + 2.0 * self.seconds_per_pixel(), latency));
            }
            line
        });
        lines.collect()
    }

    fn seconds_per_pixel(&self) -> f64 {
        self.digest.seconds / f64::from(self.width - LABELS_WIDTH - RIGHT_MARGIN)
    }

    fn time_axis(&self) -> TimeAxis {
        const STEPS: [u32; 13] = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600];
        let step_min = 60.0 * self.seconds_per_pixel();
        let step = STEPS.into_iter().map(f64::from).find(|step| *step >= step_min);
        TimeAxis {
            end: self.digest.seconds,
            step: step.unwrap_or((step_min / 3600.0).ceil() * 3600.0),
        }
    }
}

/// A linear axis of seconds, whose ticks are at round times instead of round decimal numbers.
struct TimeAxis {
    end: f64,
    step: f64,
}

/// The first and the last pixel of an axis, in the form that the trait of plotters prescribes.
type PixelRange = (i32, i32);

impl Ranged for TimeAxis {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, limit: PixelRange) -> i32 {
        RangedCoordf64::from(self.range()).map(value, limit)
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        if hint.weight().allow_light_points() {
            return Vec::new();
        }
        let ticks = (0_u32..).map(|tick| f64::from(tick) * self.step);
        ticks.take_while(|seconds| *seconds <= self.end).collect()
    }

    fn range(&self) -> std::ops::Range<f64> {
        0.0..self.end
    }
}

fn corners(interval: Interval, bottom: f64, top: f64) -> [Point; 4] {
    let Interval { from, to } = interval;
    [(from, bottom), (from, top), (to, top), (to, bottom)]
}

/// The library escapes markup, but passes control characters on.
fn label(text: &str) -> String {
    text.chars().map(printable).collect()
}

fn time_label(seconds: f64) -> String {
    format!("{:.0}:{:02.0}", (seconds / 60.0).floor(), seconds % 60.0)
}

pub(super) fn latency_label(milliseconds: f64) -> String {
    let (value, unit) =
        if milliseconds >= 999.5 { (milliseconds / 1000.0, "s") } else { (milliseconds, "ms") };
    let number = if value < 9.95 { format!("{value:.1}") } else { format!("{value:.0}") };
    format!("{} {unit}", number.trim_end_matches(".0"))
}

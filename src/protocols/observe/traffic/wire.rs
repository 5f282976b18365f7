//! What peers ask each other of their traffic. Fields are added, never renumbered: releases differ.

use pontoon_http::url::redact;
use prost::Message;

use super::durations::Durations;
use super::history::Series;
use super::{Kind, Traffic, server_of};

/// Names that one question has.
pub const NAMES_MAX: usize = 100;
/// Points of an answer's lines.
pub const POINTS_MAX: usize = 360;
/// Names of the busiest.
const BUSIEST_MAX: usize = 1000;

/// A question.
#[derive(Clone, PartialEq, Message)]
pub struct Query {
    /// 0 for the whole, else a [`Kind`] and 1.
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, repeated, tag = "2")]
    names: Vec<String>,
    #[prost(uint32, tag = "3")]
    points: u32,
    /// Asks for the busiest names instead.
    #[prost(bool, tag = "4")]
    busiest: bool,
    /// Counts servers only within this service.
    #[prost(string, tag = "5")]
    service: String,
    /// Of the whole, asks only for this many of the newest points; 0 for all. Releases before 0.4 send all.
    #[prost(uint32, tag = "6")]
    newest: u32,
}

/// An answer: a line for each name that was asked for, or the busiest names with their rates.
#[derive(Clone, PartialEq, Message)]
pub struct Statistics {
    #[prost(message, repeated, tag = "1")]
    lines: Vec<Line>,
    #[prost(message, repeated, tag = "2")]
    busiest: Vec<Busy>,
    /// Seconds since the peer has started; 0 from older releases.
    #[prost(uint32, tag = "3")]
    pub uptime: u32,
    /// Random for each process; 0 from releases before 0.4.
    #[prost(fixed64, tag = "4")]
    pub run: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Line {
    #[prost(uint32, tag = "1")]
    step: u32,
    #[prost(float, repeated, tag = "2")]
    rate: Vec<f32>,
    #[prost(float, repeated, tag = "3")]
    errors: Vec<f32>,
    #[prost(uint32, repeated, tag = "4")]
    durations: Vec<u32>,
    #[prost(float, repeated, tag = "5")]
    client_errors: Vec<f32>,
    #[prost(float, repeated, tag = "6")]
    redirects: Vec<f32>,
}

#[derive(Clone, PartialEq, Message)]
struct Busy {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(float, tag = "2")]
    rate: f32,
}

impl Query {
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }

    /// The whole of a peer.
    pub fn whole(points: usize) -> Self {
        Self { points: u32::try_from(points).unwrap_or(u32::MAX), ..Self::default() }
    }

    /// The newest `points` of the whole, in the shortest steps.
    pub fn newest(points: u32) -> Self {
        Self { newest: points, ..Self::whole(POINTS_MAX) }
    }

    pub fn names(kind: Kind, names: Vec<String>, points: usize) -> Self {
        Self { kind: kind as u32 + 1, names, ..Self::whole(points) }
    }

    /// Of servers, only the requests of `service`.
    #[must_use]
    pub fn within(self, service: &str) -> Self {
        Self { service: service.to_owned(), ..self }
    }

    pub fn busiest(kind: Kind) -> Self {
        Self { kind: kind as u32 + 1, busiest: true, ..Self::default() }
    }

    /// As it is sent.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn kind(&self) -> Option<Kind> {
        let all = [Kind::EntryPoint, Kind::Router, Kind::Service, Kind::Server];
        all.into_iter().find(|kind| *kind as u32 + 1 == self.kind)
    }
}

#[expect(clippy::cast_possible_truncation, reason = "rates are shown with three digits")]
fn short(rates: &[f64]) -> Vec<f32> {
    rates.iter().map(|rate| *rate as f32).collect()
}

impl From<&Series> for Line {
    fn from(series: &Series) -> Self {
        Self {
            step: series.step,
            rate: short(&series.rate),
            errors: short(&series.errors),
            client_errors: short(&series.client_errors),
            redirects: short(&series.redirects),
            durations: series.durations.counts(),
        }
    }
}

impl From<&Line> for Series {
    fn from(line: &Line) -> Self {
        // What another peer says is a number, or nothing.
        let long = |rates: &[f32]| {
            let rates = rates.iter().copied().map(f64::from).take(POINTS_MAX);
            rates.map(|rate| if rate.is_finite() { rate.max(0.0) } else { 0.0 }).collect()
        };
        Self {
            step: line.step,
            rate: long(&line.rate),
            errors: long(&line.errors),
            client_errors: long(&line.client_errors),
            redirects: long(&line.redirects),
            durations: Durations::from_counts(&line.durations),
        }
    }
}

impl Statistics {
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// As it came from another peer; `None` where it is none.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }

    /// The lines, in the order of the names that were asked for.
    pub fn series(&self) -> impl Iterator<Item = Series> {
        self.lines.iter().map(Series::from)
    }

    /// The busiest names.
    pub fn rates(&self) -> impl Iterator<Item = (&str, f64)> {
        self.busiest.iter().map(|busy| (busy.name.as_str(), f64::from(busy.rate)))
    }
}

impl Traffic {
    /// What this peer has counted.
    pub fn query(&self, asked: &Query) -> Statistics {
        let points = usize::try_from(asked.points).unwrap_or(POINTS_MAX).min(POINTS_MAX);
        let Some(kind) = asked.kind() else {
            // One lock for both, because the uptime tells which steps the points are.
            let hours = self.hours();
            let mut series = hours.all.series(hours.now, points);
            if asked.newest > 0 {
                for line in series.lines_mut() {
                    line.drain(..line.len().saturating_sub(asked.newest as usize));
                }
            }
            return Statistics {
                lines: vec![(&series).into()],
                uptime: hours.now.saturating_add(1),
                ..Statistics::default()
            };
        };
        if asked.busiest {
            let busiest = self.busiest(kind, BUSIEST_MAX).into_iter();
            let busiest = busiest.map(|(name, rate)| Busy {
                name: name.to_string(),
                rate: short(&[rate]).into_iter().sum(),
            });
            return Statistics { busiest: busiest.collect(), ..Statistics::default() };
        }
        let names = asked.names.get(..NAMES_MAX).unwrap_or(&asked.names);
        let lines = if kind == Kind::Server && !asked.service.is_empty() {
            let names: Vec<_> = names.iter().map(|url| server_of(&asked.service, url)).collect();
            self.series(Kind::ServerOfService, &names, points)
        } else if kind == Kind::Server {
            let names: Vec<_> = names.iter().map(|url| redact(url).into_owned()).collect();
            self.series(kind, &names, points)
        } else {
            self.series(kind, names, points)
        };
        Statistics { lines: lines.iter().map(Line::from).collect(), ..Statistics::default() }
    }
}

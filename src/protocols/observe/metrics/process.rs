//! `process_…`: what the system says of the program, under the names that all clients of Prometheus have.
//!
//! Read from `/proc/self`, which a unit with `ProcSubset=pid` sees, too.

use std::fs::{read_dir, read_to_string};

use pontoon_base::clock;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge};

/// Linux counts time for programs in hundredths of a second, whatever its own clock does.
const TICKS_PER_SECOND: f64 = 100.0;
const KIB: f64 = 1024.0;

/// Reads `/proc/self`.
pub(super) struct Process {
    cpu: Counter,
    open_files: Gauge,
    open_files_max: Gauge,
    virtual_bytes: Gauge,
    resident_bytes: Gauge,
    started: Gauge,
    threads: Gauge,
}

impl Process {
    /// To be called when the program starts.
    pub(super) fn starts_now() -> prometheus::Result<Self> {
        let this = Self {
            cpu: Counter::new(
                "process_cpu_seconds_total",
                "Total user and system CPU time spent in seconds.",
            )?,
            open_files: Gauge::new("process_open_fds", "Number of open file descriptors.")?,
            open_files_max: Gauge::new(
                "process_max_fds",
                "Maximum number of open file descriptors.",
            )?,
            virtual_bytes: Gauge::new(
                "process_virtual_memory_bytes",
                "Virtual memory size in bytes.",
            )?,
            resident_bytes: Gauge::new(
                "process_resident_memory_bytes",
                "Resident memory size in bytes.",
            )?,
            started: Gauge::new(
                "process_start_time_seconds",
                "Start time of the process since unix epoch in seconds.",
            )?,
            threads: Gauge::new("process_threads", "Number of OS threads in the process.")?,
        };
        this.started.set(clock::now().as_secs_f64());
        Ok(this)
    }

    fn parts(&self) -> [&dyn Collector; 7] {
        [
            &self.cpu,
            &self.open_files,
            &self.open_files_max,
            &self.virtual_bytes,
            &self.resident_bytes,
            &self.started,
            &self.threads,
        ]
    }
}

impl Collector for Process {
    fn desc(&self) -> Vec<&Desc> {
        self.parts().into_iter().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let read = |name: &str| read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
        if let Some(seconds) = cpu_seconds(&read("stat")) {
            self.cpu.inc_by((seconds - self.cpu.get()).max(0.0));
        }
        if let Ok(files) = read_dir("/proc/self/fd") {
            // One of them is the folder that is being read.
            self.open_files.set(count(files.count().saturating_sub(1)));
        }
        let (status, limits) = (read("status"), read("limits"));
        for (gauge, text, key, unit) in [
            (&self.open_files_max, &limits, "Max open files", 1.0),
            (&self.virtual_bytes, &status, "VmSize:", KIB),
            (&self.resident_bytes, &status, "VmRSS:", KIB),
            (&self.threads, &status, "Threads:", 1.0),
        ] {
            if let Some(number) = number(text, key) {
                gauge.set(number * unit);
            }
        }
        self.parts().into_iter().flat_map(Collector::collect).collect()
    }
}

fn count(number: usize) -> f64 {
    u32::try_from(number).map_or(f64::MAX, f64::from)
}

/// The first number of the line that begins with `key`.
fn number(text: &str, key: &str) -> Option<f64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(key))?;
    rest.split_ascii_whitespace().next()?.parse().ok()
}

/// Time of our own and of the system for us, by `proc_pid_stat(5)`: fields 14 and 15.
fn cpu_seconds(stat: &str) -> Option<f64> {
    // The second field is a name in brackets, in which anything may stand.
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let mut next = || fields.next()?.parse::<u32>().ok().map(f64::from);
    Some((next()? + next()?) / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_has_fractions() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 100 0 0 0 41 17 0 0 20 0 9 0 12345 1000 200";
        assert!((cpu_seconds(stat).unwrap() - 0.58).abs() < 1e-9);
        assert_eq!(cpu_seconds("7 (a) S 1"), None);
    }

    #[test]
    fn the_start_is_that_of_the_program() {
        let families = Process::starts_now().unwrap().collect();
        let find = |name: &str| families.iter().find(|family| family.name() == name).unwrap();
        let started = find("process_start_time_seconds").get_metric()[0].get_gauge().get_value();
        assert!(clock::now().as_secs_f64() - started < 60.0, "{started}");
        for name in [
            "process_resident_memory_bytes",
            "process_virtual_memory_bytes",
            "process_open_fds",
            "process_max_fds",
            "process_threads",
        ] {
            assert!(find(name).get_metric()[0].get_gauge().get_value() >= 1.0, "{name}");
        }
        assert_eq!(number("Max open files   unlimited   1 files", "Max open files"), None);
    }
}

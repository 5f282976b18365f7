//! CPU time of the Core Rule Set at level 1: `cargo bench -p pontoon-waf`, on Linux.
#![expect(clippy::print_stdout, reason = "the figures are what it is run for")]

#[expect(dead_code, reason = "the tests use the rest")]
#[path = "../tests/firewall/exchange.rs"]
mod exchange;
#[path = "../tests/firewall/location.rs"]
mod location;

use std::{fs, time::Duration};

use pontoon_waf::{Library, Mode, Options};

use exchange::{FORM, JSON, encode, get, post};

const PROSE: &str = "Hello, I ordered the blue jacket on 12 March and it hasn't arrived yet. Could you tell me \
    where the parcel is? We are away from Friday (for two weeks), so please leave it with our neighbour. ";

/// Unlike the clock, it does not count what else the machine does.
fn cpu_time() -> Duration {
    std::thread::yield_now();
    let text = fs::read_to_string("/proc/thread-self/schedstat").expect("Linux has this file");
    Duration::from_nanos(
        text.split(' ').next().and_then(|time| time.parse().ok()).expect("it begins with a number"),
    )
}

fn measure<T>(name: &str, times: u32, work: impl Fn() -> T) -> T {
    let start = cpu_time();
    let mut result = work();
    for _ in 1..times {
        result = std::hint::black_box(work());
    }
    println!(
        "{name:<28}{:>10.3} ms",
        (cpu_time().saturating_sub(start) / times).as_secs_f64() * 1e3
    );
    result
}

fn main() -> Result<(), pontoon_waf::Error> {
    let path = location::core_rule_set();
    let library = Library::read(&path)?;
    let options = |mode| Options { crs_enabled: true, mode: Some(mode), ..Options::default() };
    let rules = measure("first compilation", 1, || library.compile(&options(Mode::Block)))?;
    measure("change of mode", 20, || library.compile(&options(Mode::Detect)))?;
    println!("{} rules", rules.count());
    let form = format!(
        "name=Mary+Miller&email=mary%40mail.example&street=12+Station+Road&city=Leeds&zip=LS1+4DY\
        &phone=0113+496+0000&order=20481&subject=Where+is+my+parcel%3F&newsletter=on&message={}",
        encode(&PROSE.repeat(4))
    );
    let items = format!("[{}]", vec![format!(r#"{{"id":7,"note":"{PROSE}"}}"#); 480].join(","));
    for (name, times, exchange) in [
        ("GET with a browser's head", 3000, get("/products/blue-jacket")),
        ("form of 1 kB, 10 fields", 1000, post(FORM, &form)),
        ("JSON of 100 kB", 10, post(JSON, &items)),
    ] {
        assert_eq!(exchange.report(&rules).matches, []);
        measure(name, if cfg!(debug_assertions) { times / 100 + 1 } else { times }, || {
            exchange.report(&rules)
        });
    }
    Ok(())
}

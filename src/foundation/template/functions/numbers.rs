//! Functions of numbers.

use super::{Arguments, Value, float, int, shown};
use crate::value::MEMBERS_MAX;

/// Digits behind the point that a quotient is worked out to.
const QUOTIENT_DIGITS: i32 = 16;

/// Whole numbers, which wrap around as Go's do.
pub(super) fn call(name: &str, arguments: &Arguments<'_>) -> Result<Option<Value>, String> {
    let numbers = || arguments.0.iter().map(int);
    let pair = || Ok::<_, String>((arguments.int(0)?, arguments.int(1)?));
    Ok(Some(Value::Long(match name {
        "int" => return Ok(Some(Value::Int(arguments.int(0)?))),
        "atoi" => return Ok(Some(Value::Int(arguments.text(0)?.parse().unwrap_or(0)))),
        "int64" => arguments.int(0)?,
        // As on Unix: a number in base 8.
        "toDecimal" => i64::from_str_radix(&arguments.text(0)?, 8).unwrap_or(0),
        "add" => numbers().fold(0, i64::wrapping_add),
        "add1" => arguments.int(0)?.wrapping_add(1),
        "mul" => numbers().fold(1, i64::wrapping_mul),
        "sub" => {
            let (one, other) = pair()?;
            one.wrapping_sub(other)
        }
        "div" | "mod" => match pair()? {
            (_, 0) => return Err("division by zero".to_owned()),
            (one, other) if name == "div" => one.wrapping_div(other),
            (one, other) => one.wrapping_rem(other),
        },
        "max" | "biggest" => numbers().max().ok_or("needs an argument")?,
        "min" => numbers().min().ok_or("needs an argument")?,
        "until" => {
            let end = arguments.int(0)?;
            return steps(0, end, if end < 0 { -1 } else { 1 }).and_then(Value::list).map(Some);
        }
        "untilStep" => {
            let (start, end) = pair()?;
            return steps(start, end, arguments.int(2)?).and_then(Value::list).map(Some);
        }
        "seq" => return seq(arguments).map(Some),
        _ => return Ok(None),
    })))
}

/// Numbers with a fraction.
pub(super) fn fractions(name: &str, arguments: &Arguments<'_>) -> Result<Option<Value>, String> {
    let first = || arguments.get(0).map(float);
    let fold = |both: fn(f64, f64) -> f64| {
        let all = arguments.0.iter().map(float);
        all.reduce(both).ok_or_else(|| "needs an argument".to_owned())
    };
    Ok(Some(Value::Float(match name {
        "float64" => first()?,
        "floor" => first()?.floor(),
        "ceil" => first()?.ceil(),
        "round" => {
            let up_from = if arguments.0.len() > 2 { float(arguments.get(2)?) } else { 0.5 };
            round(first()?, arguments.int(1)?, up_from)
        }
        "add1f" => decimally(first()?, 1.0, Decimal::add, |one, other| one + other),
        "addf" => fold(|one, other| decimally(one, other, Decimal::add, |one, other| one + other))?,
        "subf" => {
            fold(|one, other| decimally(one, -other, Decimal::add, |one, other| one + other))?
        }
        "mulf" => fold(|one, other| decimally(one, other, Decimal::mul, |one, other| one * other))?,
        "divf" => {
            if arguments.0.iter().skip(1).any(|value| float(value) == 0.0) {
                return Err("division by zero".to_owned());
            }
            fold(|one, other| decimally(one, other, Decimal::div, |one, other| one / other))?
        }
        "maxf" => fold(f64::max)?,
        "minf" => fold(f64::min)?,
        _ => return Ok(None),
    })))
}

fn round(number: f64, digits: i64, up_from: f64) -> f64 {
    let scale = 10_f64.powi(i32::try_from(digits.clamp(-400, 400)).unwrap_or(0));
    let scaled = scale * number;
    (if scaled.fract() >= up_from { scaled.ceil() } else { scaled.floor() }) / scale
}

/// `digits` times ten to the power of `exponent`: 0.1 and 0.2 make 0.3, as they do for sprig.
#[derive(Debug, Clone, Copy)]
struct Decimal {
    digits: i128,
    exponent: i32,
}

impl Decimal {
    fn of(number: f64) -> Option<Self> {
        let text = format!("{number:e}");
        let (digits, exponent) = text.split_once('e')?;
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let places = i32::try_from(fraction.len()).ok()?;
        let digits = format!("{whole}{fraction}").parse().ok()?;
        Some(Self { digits, exponent: exponent.parse::<i32>().ok()? - places })
    }

    fn number(self) -> Option<f64> {
        format!("{}e{}", self.digits, self.exponent).parse().ok()
    }

    /// With another exponent, which is not larger.
    fn at(self, exponent: i32) -> Option<i128> {
        let more = u32::try_from(self.exponent - exponent).ok()?;
        self.digits.checked_mul(10_i128.checked_pow(more)?)
    }

    fn add(self, other: Self) -> Option<Self> {
        let exponent = self.exponent.min(other.exponent);
        Some(Self { digits: self.at(exponent)?.checked_add(other.at(exponent)?)?, exponent })
    }

    fn mul(self, other: Self) -> Option<Self> {
        let digits = self.digits.checked_mul(other.digits)?;
        Some(Self { digits, exponent: self.exponent + other.exponent })
    }

    /// Rounded to [`QUOTIENT_DIGITS`] places.
    fn div(self, other: Self) -> Option<Self> {
        let places = self.exponent - other.exponent + QUOTIENT_DIGITS;
        let power = 10_i128.checked_pow(places.unsigned_abs())?;
        let (one, other) = if places < 0 {
            (self.digits, other.digits.checked_mul(power)?)
        } else {
            (self.digits.checked_mul(power)?, other.digits)
        };
        let (quotient, rest) = (one.checked_div(other)?, one.checked_rem(other)?);
        let up = rest.unsigned_abs() >= other.unsigned_abs().div_ceil(2);
        let up = i128::from(up) * one.signum() * other.signum();
        Some(Self { digits: quotient + up, exponent: -QUOTIENT_DIGITS })
    }
}

/// What `exact` gives for two numbers; `rough` where they are too far apart for it.
fn decimally(
    one: f64,
    other: f64,
    exact: fn(Decimal, Decimal) -> Option<Decimal>,
    rough: fn(f64, f64) -> f64,
) -> f64 {
    let found = Decimal::of(one).zip(Decimal::of(other));
    let found = found.and_then(|(one, other)| exact(one, other)?.number());
    found.unwrap_or_else(|| rough(one, other))
}

/// From `start` up to, but not with, `end`.
fn steps(start: i64, end: i64, step: i64) -> Result<Vec<Value>, String> {
    let mut values = Vec::new();
    let mut next = start;
    while (step > 0 && next < end) || (step < 0 && next > end) {
        if values.len() == MEMBERS_MAX {
            return Err(format!("more than {MEMBERS_MAX} numbers"));
        }
        values.push(Value::Int(next));
        let Some(following) = next.checked_add(step) else { break };
        next = following;
    }
    Ok(values)
}

/// `seq LAST`, `seq FIRST LAST`, `seq FIRST STEP LAST`: a text of numbers, as the shell's.
fn seq(arguments: &Arguments<'_>) -> Result<Value, String> {
    let (first, step, last) = match arguments.0 {
        [last] => (1, None, int(last)),
        [first, last] => (int(first), None, int(last)),
        [first, step, last] => (int(first), Some(int(step)), int(last)),
        _ => return Value::text(""),
    };
    let towards = if last < first { -1 } else { 1 };
    let numbers = steps(first, last.saturating_add(towards), step.unwrap_or(towards))?;
    Value::text(numbers.iter().map(shown).collect::<Result<Vec<_>, _>>()?.join(" "))
}

//! Doubles as text, in the notation of Redis 7.2.

use pyo3::prelude::*;

/// Up to here, a whole number is written with all its digits.
const WHOLE_MAX: f64 = (1u64 << 62) as f64;

/// The fewest digits that read back as the same number.
#[pyfunction]
pub fn format_double(number: f64) -> String {
    if number.is_nan() {
        return "nan".into();
    }
    if number == 0.0 || number.is_infinite() {
        return number.to_string();
    }
    if number.fract() == 0.0 && number.abs() <= WHOLE_MAX {
        return itoa::Buffer::new().format(number as i64).into();
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').expect("a finite number has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is a number");
    let decimals = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32 - 1 - exponent;
    if (-7..7).contains(&decimals) || exponent.abs() < 4 {
        return number.to_string();
    }
    format!("{mantissa}e{exponent:+}")
}

/// A score in an everyday notation. The Python parser judges the rest: infinities, hexadecimals, over- and underflow.
pub fn parse_score(text: &[u8]) -> Option<f64> {
    let score: f64 = std::str::from_utf8(text).ok().filter(|text| text.len() <= 32)?.parse().ok()?;
    (score.is_normal() || matches!(text, b"0" | b"0.0")).then_some(score)
}

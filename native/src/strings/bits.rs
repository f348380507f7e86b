//! Bitmaps. Bit 0 is the highest bit of the first byte.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

/// The set bits before this position.
fn ones_before(data: &[u8], position: usize) -> usize {
    let (whole, rest) = data.split_at(data.len().min(position / 8));
    let (words, bytes) = whole.as_chunks::<8>();
    let partial = rest.first().map_or(0, |byte| byte & !(0xff >> (position % 8)));
    let in_words: usize = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones() as usize).sum();
    in_words + bytes.iter().chain([&partial]).map(|byte| byte.count_ones() as usize).sum::<usize>()
}

#[pyfunction]
pub fn count_bits(data: &[u8], start: usize, stop: usize) -> usize {
    ones_before(data, stop.max(start)) - ones_before(data, start)
}

#[pyfunction]
pub fn find_bit(data: &[u8], bit: bool, start: usize, stop: usize) -> Option<usize> {
    let (first, other) = (start / 8, if bit { 0 } else { 0xff });
    let (at, matches) = match (data.get(first)? ^ other) & (0xff >> (start % 8)) {
        0 => {
            let at = first + 1 + data[first + 1..].iter().position(|byte| *byte != other)?;
            (at, data[at] ^ other)
        }
        matches => (first, matches),
    };
    Some(8 * at + matches.leading_zeros() as usize).filter(|found| *found < stop)
}

fn fold(result: &mut [u8], source: &[u8], operation: impl Fn(u8, u8) -> u8) {
    for (left, right) in result.iter_mut().zip(source) {
        *left = operation(*left, *right);
    }
}

#[pyfunction]
pub fn combine_bits<'py>(
    py: Python<'py>,
    operation: &str,
    sources: Vec<Bound<'py, PyBytes>>,
) -> PyResult<Bound<'py, PyBytes>> {
    let sources: Vec<_> = sources.iter().map(|source| source.as_bytes()).collect();
    let sizes = || sources.iter().map(|source| source.len());
    PyBytes::new_with(py, sizes().max().unwrap_or(0), |result| {
        if operation == "and" {
            result[..sizes().min().unwrap_or(0)].fill(0xff);
        }
        for source in &sources {
            match operation {
                "and" => fold(result, source, |left, right| left & right),
                "or" => fold(result, source, |left, right| left | right),
                "xor" => fold(result, source, |left, right| left ^ right),
                "not" => fold(result, source, |_, right| !right),
                _ => return Err(PyValueError::new_err(format!("{operation} is no operation on bits"))),
            }
        }
        Ok(())
    })
}

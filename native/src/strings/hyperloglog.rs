//! HyperLogLogs in the format of Redis, so that a value can move between the two and keeps its count.
//!
//! A header has "HYLL", the encoding, three unused bytes, and a cached count whose highest bit says that it is stale.
//! The dense encoding has 6 bits for each register, from the lowest bit of a byte upwards. The sparse one has runs:
//!
//! ```text
//! 00llllll            l + 1 zeros
//! 01llllll llllllll   l + 1 zeros
//! 1vvvvvll            l + 1 registers with the value v + 1
//! ```
//!
//! The count is that of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).

use std::ops::Range;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple};

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The bits of a hash that remain beside the index. A register is at most one more than this.
const RANK_BITS: usize = 64 - INDEX_BITS as usize;

const HEADER_BYTES: usize = 16;
const ENCODING_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const STALE: u8 = 0x80;
const EMPTY: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff";

const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
/// A longer value becomes dense when it changes. It is the default of Redis' `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_VALUE_MAX: u8 = 32;
/// No sound value is longer: here each register is a run of two bytes.
pub const BYTES_MAX: usize = HEADER_BYTES + 2 * REGISTERS;

type Registers = [u8; REGISTERS];

/// MurmurHash64A by Austin Appleby, with the seed of Redis.
fn hash(element: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let mix = |word: u64| word ^ (word >> 47);
    let (words, rest) = element.as_chunks::<8>();
    let mut hash = 0xadc8_3b19 ^ (element.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        hash ^= mix(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        hash ^= rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = hash.wrapping_mul(FACTOR);
    }
    mix(mix(hash).wrapping_mul(FACTOR))
}

/// The element's register, and the least value that it has afterwards.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = hash(element);
    (hash as usize % REGISTERS, (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() as u8 + 1)
}

/// Four dense registers fill three bytes.
fn unpack([a, b, c]: [u8; 3]) -> [u8; 4] {
    [a & 63, (a >> 6 | b << 2) & 63, (b >> 4 | c << 4) & 63, c >> 2]
}

fn pack([a, b, c, d]: [u8; 4]) -> [u8; 3] {
    [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]
}

fn damaged() -> PyErr {
    PyValueError::new_err("a damaged HyperLogLog")
}

/// Calls `visit` with the registers and the value of each run of a sparse body.
fn for_each_run(body: &[u8], mut visit: impl FnMut(Range<usize>, u8)) -> PyResult<()> {
    let (mut bytes, mut start) = (body.iter().map(|byte| usize::from(*byte)), 0);
    while let Some(byte) = bytes.next() {
        let (length, rank) = match byte >> 6 {
            0 => (byte, 0),
            1 => ((byte & 63) << 8 | bytes.next().ok_or_else(damaged)?, 0),
            _ => (byte & 3, (byte >> 2 & 31) as u8 + 1),
        };
        let end = start + length + 1;
        (end <= REGISTERS).then(|| visit(start..end, rank)).ok_or_else(damaged)?;
        start = end;
    }
    (start == REGISTERS).then_some(()).ok_or_else(damaged)
}

fn body_of(value: &[u8]) -> PyResult<&[u8]> {
    hll_is_valid(value).then(|| &value[HEADER_BYTES..]).ok_or_else(damaged)
}

/// Raises each register to what the value has there.
fn absorb(registers: &mut Registers, value: &[u8]) -> PyResult<()> {
    let body = body_of(value)?;
    if value[ENCODING_AT] == SPARSE {
        return for_each_run(body, |run, rank| {
            if rank > 0 {
                registers[run].iter_mut().for_each(|register| *register = rank.max(*register));
            }
        });
    }
    for (four, packed) in registers.as_chunks_mut::<4>().0.iter_mut().zip(body.as_chunks().0) {
        let [a, b, c, d] = unpack(*packed);
        *four = [four[0].max(a), four[1].max(b), four[2].max(c), four[3].max(d)];
    }
    Ok(())
}

/// Counts the registers by their value.
fn histogram_of(value: &[u8]) -> PyResult<[u32; 64]> {
    let (body, mut histogram) = (body_of(value)?, [0; 64]);
    if value[ENCODING_AT] == SPARSE {
        for_each_run(body, |run, rank| histogram[usize::from(rank)] += run.len() as u32)?;
    } else {
        for packed in body.as_chunks().0 {
            unpack(*packed).into_iter().for_each(|rank| histogram[usize::from(rank)] += 1);
        }
    }
    Ok(histogram)
}

fn registers_of(value: &[u8]) -> PyResult<Registers> {
    let mut registers = [0; REGISTERS];
    absorb(&mut registers, value).map(|()| registers)
}

/// Appends the runs. False if the registers need the dense encoding.
fn write_sparse(value: &mut Vec<u8>, registers: &Registers) -> bool {
    let mut rest = &registers[..];
    while let Some(&rank) = rest.first() {
        let words = rest.as_chunks::<8>().0.iter().take_while(|word| **word == [rank; 8]).count();
        let length = 8 * words + rest[8 * words..].iter().take_while(|each| **each == rank).count();
        match (rank, length - 1) {
            (0, more @ ..64) => value.push(more as u8),
            (0, more) => value.extend([0x40 | (more >> 8) as u8, more as u8]),
            (..=SPARSE_VALUE_MAX, _) => {
                value.extend(rest[..length].chunks(4).map(|run| 0x80 | (rank - 1) << 2 | (run.len() - 1) as u8));
            }
            _ => return false,
        }
        rest = &rest[length..];
    }
    value.len() <= SPARSE_BYTES_MAX
}

/// A value with the header of `old`, whose count is stale.
fn encode(old: &[u8], registers: &Registers, may_be_sparse: bool) -> Vec<u8> {
    let mut value = old[..HEADER_BYTES].to_vec();
    value[HEADER_BYTES - 1] |= STALE;
    if !(may_be_sparse && write_sparse(&mut value, registers)) {
        value.truncate(HEADER_BYTES);
        value[ENCODING_AT] = DENSE;
        value.extend(registers.as_chunks().0.iter().flat_map(|four| pack(*four)));
    }
    value
}

/// Adds terms to a sum until it stays the same.
fn series(mut sum: f64, mut next_term: impl FnMut() -> f64) -> f64 {
    loop {
        let before = sum;
        sum += next_term();
        if sum == before {
            return sum;
        }
    }
}

/// The paper's correction for registers that are 0. `x` is their share.
fn sigma(mut x: f64) -> f64 {
    let mut weight = 0.5;
    series(x, || {
        (x, weight) = (x * x, 2.0 * weight);
        x * weight
    })
}

/// The paper's correction for registers that are full. `x` is the share of the others.
fn tau(mut x: f64) -> f64 {
    let mut weight = 1.0;
    let sum = series(1.0 - x, || {
        (x, weight) = (x.sqrt(), weight / 2.0);
        -(1.0 - x) * (1.0 - x) * weight
    });
    sum / 3.0
}

fn estimate(histogram: [u32; 64]) -> i64 {
    const ALPHA: f64 = 0.5 / std::f64::consts::LN_2;
    let (histogram, m) = (histogram.map(f64::from), REGISTERS as f64);
    let full = m * tau((m - histogram[RANK_BITS + 1]) / m);
    let sum = histogram[1..=RANK_BITS].iter().rfold(full, |sum, count| (sum + count) / 2.0);
    (ALPHA * m * m / (sum + m * sigma(histogram[0] / m))).round() as i64
}

#[pyfunction]
pub fn hll_is_valid(value: &[u8]) -> bool {
    let has_header = value.len() >= HEADER_BYTES && value.starts_with(b"HYLL");
    has_header && (value[ENCODING_AT] == SPARSE || (value[ENCODING_AT] == DENSE && value.len() == DENSE_BYTES))
}

#[pyfunction]
pub fn hll_add<'py>(value: Option<&[u8]>, elements: &Bound<'py, PyTuple>) -> PyResult<Option<Bound<'py, PyBytes>>> {
    let ranks = elements.iter_borrowed().map(|element| Ok(register_of(element.extract()?)));
    let (ranks, old) = (ranks.collect::<PyResult<Vec<_>>>()?, value.unwrap_or(EMPTY));
    let mut is_changed = value.is_none();
    let mut raise = |register: &mut u8, rank: u8| {
        is_changed |= rank > *register;
        *register = rank.max(*register);
    };
    let new = if hll_is_valid(old) && old[ENCODING_AT] == DENSE {
        let mut new = old.to_vec();
        new[HEADER_BYTES - 1] |= STALE;
        for (index, rank) in ranks {
            let packed = &mut new[HEADER_BYTES..].as_chunks_mut().0[index / 4];
            let mut four = unpack(*packed);
            raise(&mut four[index % 4], rank);
            *packed = pack(four);
        }
        is_changed.then_some(new)
    } else {
        let mut registers = registers_of(old)?;
        ranks.into_iter().for_each(|(index, rank)| raise(&mut registers[index], rank));
        is_changed.then(|| encode(old, &registers, true))
    };
    Ok(new.map(|new| PyBytes::new(elements.py(), &new)))
}

#[pyfunction]
pub fn hll_merge<'py>(
    py: Python<'py>,
    target: Option<&[u8]>,
    sources: Vec<Bound<'py, PyBytes>>,
) -> PyResult<Bound<'py, PyBytes>> {
    let (target, mut registers, mut is_sparse) = (target.unwrap_or(EMPTY), [0; REGISTERS], true);
    for value in sources.iter().map(|source| source.as_bytes()).chain([target]) {
        absorb(&mut registers, value)?;
        is_sparse &= value[ENCODING_AT] == SPARSE;
    }
    Ok(PyBytes::new(py, &encode(target, &registers, is_sparse)))
}

#[pyfunction]
pub fn hll_count(value: &[u8]) -> PyResult<i64> {
    let cached = value.first_chunk::<HEADER_BYTES>().and_then(|header| header.last_chunk());
    match cached.map(|count| i64::from_le_bytes(*count)) {
        Some(count @ 0..) => Ok(count),
        _ => Ok(estimate(histogram_of(value)?)),
    }
}

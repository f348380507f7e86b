//! Cuts the messages of a run out of their stored form.
//!
//! The stored form is that of core/state/entries.py, and the fields of an XADD are those of commands/fields.py.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};

pub const LENGTH_BYTES: usize = 4;

pub fn length_of(bytes: &[u8]) -> usize {
    bytes.try_into().map_or(0, u32::from_le_bytes) as usize
}

/// The items of `u32 lengths[count], bodies` at the start of `data`. An item that does not fit is None.
pub fn items(data: &[u8], count: usize) -> Option<impl Iterator<Item = Option<&[u8]>>> {
    let (lengths, mut rest) = data.split_at_checked(count.checked_mul(LENGTH_BYTES)?)?;
    Some(lengths.as_chunks::<LENGTH_BYTES>().0.iter().map(move |length| {
        let cut = rest.split_at_checked(length_of(length));
        rest = cut.map_or(&[], |(_, rest)| rest);
        cut.map(|(item, _)| item)
    }))
}

pub fn damaged() -> PyErr {
    PyValueError::new_err("the lengths do not fit the bytes")
}

/// The body of an XADD with these names and values. It is made in `body`.
pub fn encode_fields<'a>(body: &'a mut Vec<u8>, fields: &[&[u8]]) -> PyResult<&'a [u8]> {
    body.clear();
    body.reserve(fields.iter().fold(LENGTH_BYTES, |size, field| size + LENGTH_BYTES + field.len()));
    body.extend_from_slice(&u32::try_from(fields.len())?.to_le_bytes());
    for field in fields {
        body.extend_from_slice(&u32::try_from(field.len())?.to_le_bytes());
    }
    fields.iter().for_each(|field| body.extend_from_slice(field));
    Ok(body)
}

/// None unless `encode_fields` can have made the body, of pairs.
pub fn field_count(body: &[u8]) -> Option<usize> {
    let (count, rest) = body.split_at_checked(LENGTH_BYTES)?;
    let count = length_of(count);
    let size: usize = items(rest, count)?.map(|item| Some(LENGTH_BYTES + item?.len())).sum::<Option<_>>()?;
    (count > 0 && count.is_multiple_of(2) && size == rest.len()).then_some(count)
}

#[pyfunction]
pub fn most_fields(bodies: &Bound<'_, PyTuple>) -> PyResult<usize> {
    slices_of(bodies)?.into_iter().try_fold(0, |most, body| Some(field_count(body)?.max(most))).ok_or_else(damaged)
}

/// `keep` messages, or all, after the first `skip` ones of `u32 lengths[count], bodies` at `lengths_at`.
pub fn split<'py>(
    py: Python<'py>,
    data: &[u8],
    lengths_at: usize,
    count: usize,
    skip: usize,
    keep: Option<usize>,
) -> PyResult<Bound<'py, PyList>> {
    let all = data.get(lengths_at..).and_then(|data| items(data, count)).ok_or_else(damaged)?;
    let wanted = all.skip(skip).take(keep.unwrap_or(count));
    let payloads = wanted.map(|item| item.map(|item| PyBytes::new(py, item))).collect::<Option<Vec<_>>>();
    PyList::new(py, payloads.ok_or_else(damaged)?)
}

pub fn slices_of<'a>(payloads: &'a Bound<'_, PyTuple>) -> PyResult<Vec<&'a [u8]>> {
    let mut slices = Vec::with_capacity(payloads.len());
    for payload in payloads.iter_borrowed() {
        slices.push(payload.extract()?);
    }
    Ok(slices)
}

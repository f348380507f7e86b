//! The memory that a command holds, for backpressure.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};

use crate::ids::Ids;

/// The bytes of all strings in a command, plus `item_bytes` for each item of a field that is a sequence.
#[pyfunction]
#[pyo3(signature = (command, item_bytes = 0, /))]
pub fn size_of(command: &Bound<'_, PyTuple>, item_bytes: usize) -> usize {
    command.iter_borrowed().map(|field| size_of_field(&field, item_bytes)).sum()
}

fn size_of_field(field: &Bound<'_, PyAny>, item_bytes: usize) -> usize {
    if field.is_none() {
        0
    } else if let Ok(bytes) = field.cast_exact::<PyBytes>() {
        bytes.as_bytes().len()
    } else if let Ok(list) = field.cast_exact::<PyList>() {
        list.iter().map(|item| item_bytes + size_of_field(&item, item_bytes)).sum()
    } else if let Ok(tuple) = field.cast::<PyTuple>() {
        item_bytes * tuple.len() + size_of(tuple, item_bytes)
    } else if field.is_exact_instance_of::<Ids>() {
        item_bytes * field.len().unwrap_or(0)
    } else {
        0
    }
}

//! The memory that a command holds, for backpressure.

use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::{PyList, PyTuple};

use crate::ids::Ids;

/// The memory of a string, beside its bytes.
pub const ITEM_BYTES: usize = 32;

/// The bytes of all strings in a command, plus `item_bytes` for each item of a field that is a sequence.
#[pyfunction]
#[pyo3(signature = (command, item_bytes = 0, /))]
pub fn size_of(command: &Bound<'_, PyTuple>, item_bytes: usize) -> usize {
    command.iter_borrowed().map(|field| size_of_field(&field, item_bytes)).sum()
}

/// Every command passes through here several times, and most fields are scalars. PyO3's casts would ask the interpreter
/// for the field's type once for each comparison.
#[inline]
fn size_of_field(field: &Bound<'_, PyAny>, item_bytes: usize) -> usize {
    if field.is_none() {
        return 0;
    }
    let kind = field.get_type_ptr();
    if kind == &raw mut ffi::PyBytes_Type {
        // SAFETY: the field is bytes, so the call cannot fail.
        unsafe { ffi::PyBytes_Size(field.as_ptr()) as usize }
    } else if [&raw mut ffi::PyBool_Type, &raw mut ffi::PyLong_Type, &raw mut ffi::PyUnicode_Type].contains(&kind) {
        0
    } else if let Ok(tuple) = field.cast::<PyTuple>() {
        item_bytes * tuple.len() + size_of(tuple, item_bytes)
    } else if let Ok(list) = field.cast_exact::<PyList>() {
        size_of_list(list, item_bytes)
    } else if field.is_exact_instance_of::<Ids>() {
        item_bytes * field.len().unwrap_or(0)
    } else {
        0
    }
}

/// A pipeline's payloads come here by the thousand. PyO3's iterator would call the interpreter five times for each.
fn size_of_list(list: &Bound<'_, PyList>, item_bytes: usize) -> usize {
    let size_at = |at: usize| {
        // SAFETY: the position is in the list, which keeps its items alive: no Python code runs meanwhile.
        let item = unsafe { Borrowed::from_ptr(list.py(), ffi::PyList_GetItem(list.as_ptr(), at as isize)) };
        size_of_field(&item, item_bytes)
    };
    (0..list.len()).map(|at| item_bytes + size_at(at)).sum()
}

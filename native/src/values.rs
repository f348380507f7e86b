//! Ids of messages, and small helpers for values of Python.
//!
//! Named tuples are made as `tuple.__new__` does: without a call of their constructor, which is Python code.

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyString, PyTuple, PyType};

/// ms, seq
pub type Id = (u64, u64);
pub const ID_MAX: Id = (u64::MAX, u64::MAX);

pub fn named_tuple<'py>(class: &Bound<'py, PyType>, fields: impl IntoPyObject<'py>) -> PyResult<Bound<'py, PyAny>> {
    static NEW: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let py = class.py();
    let new = NEW.get_or_try_init(py, || py.get_type::<PyTuple>().getattr("__new__").map(Bound::unbind))?;
    new.bind(py).call1((class, fields))
}

pub fn message_id(py: Python<'_>, id: Id) -> PyResult<Bound<'_, PyAny>> {
    static CLASS: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    named_tuple(CLASS.import(py, "riverbus.messages", "MessageId")?, id)
}

pub fn range_end(py: Python<'_>, score: f64, is_after: bool) -> PyResult<Bound<'_, PyAny>> {
    static CLASS: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    named_tuple(CLASS.import(py, "riverbus.commands", "RangeEnd")?, (score, is_after))
}

/// `ms-seq`
pub fn id_text(py: Python<'_>, (ms, seq): Id) -> Bound<'_, PyBytes> {
    PyBytes::new(py, [itoa::Buffer::new().format(ms), "-", itoa::Buffer::new().format(seq)].concat().as_bytes())
}

/// The first of `count` consecutive ids above the given one, and not before `time_ms`. None if no ids are left.
pub fn next_id((ms, seq): Id, time_ms: u64, count: u32) -> Option<Id> {
    match seq.checked_add(count.into()) {
        _ if time_ms > ms => Some((time_ms, 0)),
        Some(_) => Some((ms, seq + 1)),
        None => Some((ms.checked_add(1)?, 0)),
    }
}

/// `object.name += more`
pub fn add_to(object: &Bound<'_, PyAny>, name: &Bound<'_, PyString>, more: usize) -> PyResult<()> {
    object.setattr(name, object.getattr(name)?.add(more)?)
}

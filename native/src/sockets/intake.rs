//! Gathers the input of many sockets for one call of Python.
//!
//! A socket that has a `Reading` gives small pieces to its reader, whose items join the batch of its `Intake`. Every
//! other piece goes to the socket's protocol, which can measure it, hold it back, or charge it to a budget.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};
use pyo3::{intern, PyTraverseError, PyVisit};

#[pyclass(module = "riverbus._native")]
pub struct Intake {
    callback: Option<Py<PyAny>>,
    large_bytes: usize,
    #[pyo3(get, set)]
    is_on: bool,
}

#[pymethods]
impl Intake {
    #[new]
    fn new(callback: Py<PyAny>, large_bytes: usize) -> Self {
        Intake { callback: Some(callback), large_bytes, is_on: true }
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.callback)
    }

    fn __clear__(&mut self) {
        self.callback = None;
    }
}

pub struct Reading {
    pub reader: Py<PyAny>,
    pub owner: Py<PyAny>,
    pub intake: Py<Intake>,
    pub may_have_more: bool, // the reader has the attribute `has_more`
    pub fed_bytes: usize,
    pub bytes_max: usize,
}

impl Reading {
    /// If the reader may have a piece of this size: counts it, and returns what is needed to feed it.
    pub fn admit(&mut self, py: Python<'_>, size: usize) -> Option<Reading> {
        let intake = self.intake.borrow(py);
        if !intake.is_on || size >= intake.large_bytes || self.fed_bytes + size >= self.bytes_max {
            return None;
        }
        self.fed_bytes += size;
        let (reader, owner, intake) = (self.reader.clone_ref(py), self.owner.clone_ref(py), self.intake.clone_ref(py));
        Some(Reading { reader, owner, intake, ..*self })
    }

    pub fn traverse(&self, visit: &PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.reader)?;
        visit.call(&self.owner)?;
        visit.call(&self.intake)
    }
}

/// What one poll has read for one intake.
pub struct Batch<'py> {
    intake: Bound<'py, Intake>,
    owners: Bound<'py, PyList>,
    items: Bound<'py, PyList>,
    bytes: usize,
}

impl Batch<'_> {
    pub fn deliver(self) -> PyResult<()> {
        let py = self.intake.py();
        let callback = self.intake.borrow().callback.as_ref().map(|callback| callback.clone_ref(py));
        callback.map_or(Ok(()), |callback| callback.call1(py, (self.owners, self.items, self.bytes)).map(drop))
    }
}

/// Gives the data to the reader, and adds its items to their batch. True if the reader has more.
pub fn feed<'py>(batches: &mut Vec<Batch<'py>>, reading: Reading, data: &Bound<'py, PyBytes>) -> PyResult<bool> {
    let py = data.py();
    let reader = reading.reader.bind(py);
    let items = reader.call_method1(intern!(py, "receive_data"), (data,))?;
    let at = batches.iter().position(|batch| batch.intake.is(&reading.intake)).unwrap_or_else(|| {
        let (owners, items) = (PyList::empty(py), PyList::empty(py));
        batches.push(Batch { intake: reading.intake.into_bound(py), owners, items, bytes: 0 });
        batches.len() - 1
    });
    let batch = &mut batches[at];
    batch.bytes += data.as_bytes().len();
    if items.is_truthy()? {
        batch.owners.append(reading.owner)?;
        batch.items.append(items)?;
    }
    Ok(reading.may_have_more && reader.getattr(intern!(py, "has_more"))?.is_truthy()?)
}

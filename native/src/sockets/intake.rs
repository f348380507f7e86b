//! Gathers the input of many sockets for one call of Python.
//!
//! A socket that has a `Reading` gives small pieces to its reader, whose items join the batch of its `Intake`. So it
//! does with large ones, until they have taken their share of the poll's time. Every other piece goes to the socket's
//! protocol, which can measure it, hold it back, or charge it to a budget.

use std::time::Instant;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};
use pyo3::{PyTraverseError, PyVisit, intern};

#[pyclass(module = "riverbus._native")]
pub struct Intake {
    callback: Option<Py<PyAny>>,
    large_bytes: usize,
    large_s: f64,
    #[pyo3(get, set)]
    is_on: bool,
}

#[pymethods]
impl Intake {
    #[new]
    #[pyo3(signature = (callback, large_bytes, large_s = 0.0))]
    fn new(callback: Py<PyAny>, large_bytes: usize, large_s: f64) -> Self {
        Intake { callback: Some(callback), large_bytes, large_s, is_on: true }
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
    pub fn admit(&mut self, py: Python<'_>, size: usize, batches: &[Batch<'_>]) -> Option<Reading> {
        let intake = self.intake.borrow(py);
        let spent_s = || batches.iter().find(|batch| batch.intake.is(&self.intake)).map_or(0.0, |batch| batch.large_s);
        let is_late = size >= intake.large_bytes && spent_s() >= intake.large_s;
        if !intake.is_on || is_late || self.fed_bytes + size >= self.bytes_max {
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
    large_s: f64, // the time that large pieces have taken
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
    let began = (data.as_bytes().len() >= reading.intake.borrow(py).large_bytes).then(Instant::now);
    let items = reader.call_method1(intern!(py, "receive_data"), (data,))?;
    let at = batches.iter().position(|batch| batch.intake.is(&reading.intake)).unwrap_or_else(|| {
        let (owners, items) = (PyList::empty(py), PyList::empty(py));
        batches.push(Batch { intake: reading.intake.into_bound(py), owners, items, bytes: 0, large_s: 0.0 });
        batches.len() - 1
    });
    let batch = &mut batches[at];
    batch.bytes += data.as_bytes().len();
    batch.large_s += began.map_or(0.0, |began| began.elapsed().as_secs_f64());
    if items.is_truthy()? {
        batch.owners.append(reading.owner)?;
        batch.items.append(items)?;
    }
    Ok(reading.may_have_more && reader.getattr(intern!(py, "has_more"))?.is_truthy()?)
}

//! The Python class `ReadBase`: a command that has its slot, and waits for a read index, the log, or new data.
//!
//! It takes the usual answer itself. For any other, its connection's pipeline takes the slot over.

use pyo3::prelude::*;
use pyo3::types::{PyList, PyString, PyTuple, PyType};
use pyo3::{PyTraverseError, PyVisit, intern};

use super::connection::Connection;

#[pyclass(subclass, module = "riverbus._native")]
pub struct ReadBase {
    #[pyo3(get)]
    pub session: Py<Connection>,
    #[pyo3(get, set)]
    pub command: Py<PyTuple>,
    #[pyo3(get)]
    pub name: Py<PyString>,
    #[pyo3(get, set)]
    channels: Py<PyTuple>,
    #[pyo3(get)]
    pub slot: u64,
    #[pyo3(get, set)]
    began: f64,
    #[pyo3(get, set)]
    queue_position: u64,
    #[pyo3(get, set)]
    pending: Option<Py<PyAny>>,
    order: u8,
    is_alone: bool,
}

/// Counts a time in a `Latency` of core/model/counters.py.
#[pyfunction]
pub fn observe_latency(latency: &Bound<'_, PyAny>, usec: f64, times: usize) -> PyResult<()> {
    let (py, bits) = (latency.py(), (u64::BITS - (usec as u64).leading_zeros()) as usize);
    let (total, counts) = (intern!(py, "usec"), latency.getattr(intern!(py, "counts"))?.cast_into::<PyList>()?);
    latency.setattr(total, latency.getattr(total)?.extract::<f64>()? + usec * times as f64)?;
    counts.set_item(bits, counts.get_item(bits)?.extract::<usize>()? + times)
}

#[pymethods]
impl ReadBase {
    #[new]
    #[classmethod]
    fn new(
        kind: &Bound<'_, PyType>,
        session: Bound<'_, Connection>,
        command: Py<PyTuple>,
        name: Bound<'_, PyString>,
        channels: Bound<'_, PyTuple>,
    ) -> PyResult<Self> {
        let order = kind.getattr(intern!(kind.py(), "order"))?.extract()?;
        let is_alone: bool = kind.getattr(intern!(kind.py(), "is_alone"))?.extract()?;
        let mut connection = session.borrow_mut();
        connection.flight.begin(order, 1, 0);
        connection.is_alone |= is_alone;
        connection.last_command = Some(name.clone().unbind());
        let (slot, began) = (connection.line.reserve(), connection.active_at);
        drop(connection);
        let (session, name, channels) = (session.unbind(), name.unbind(), channels.unbind());
        Ok(ReadBase {
            session,
            command,
            name,
            channels,
            slot,
            began,
            queue_position: 0,
            pending: None,
            order,
            is_alone,
        })
    }

    /// Returns the size of the encoded reply, or 0 if the pipeline has to decide.
    fn answer(
        &self,
        reply: &Bound<'_, PyAny>,
        bytes_max: usize,
        now: f64,
        latencies: &Bound<'_, PyAny>,
    ) -> PyResult<usize> {
        let (py, session) = (reply.py(), self.session.bind(reply.py()));
        let size = match self.pending {
            None => Connection::fill_if_short(session, self.slot, reply, bytes_max)?,
            Some(_) => 0,
        };
        if size == 0 {
            return Ok(0);
        }
        let mut connection = session.borrow_mut();
        connection.flight.end(self.order, 1, 0);
        connection.is_alone &= !self.is_alone;
        let is_waiting = !connection.is_direct || connection.is_lagging;
        drop(connection);
        observe_latency(&latencies.get_item(&self.name)?, (now - self.began) * 1e6, 1)?;
        if is_waiting {
            session.call_method0(intern!(py, "on_answered"))?;
        }
        Ok(size)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.session).and_then(|()| visit.call(&self.pending))
    }

    fn __clear__(&mut self) {
        self.pending = None;
    }
}

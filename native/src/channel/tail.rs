//! The chunk of a channel that still grows. Python sees it as `bytes`.
//!
//! Most channels are small, and have it as `bytes` of the exact size: each append makes new ones. A channel that retains
//! much can afford spare room, and appends in place.

use std::convert::Infallible;

use pyo3::prelude::*;
use pyo3::types::PyBytes;

pub enum Tail {
    Exact(Py<PyBytes>),
    /// Boxed, or every channel would be larger.
    #[allow(clippy::box_collection)]
    Roomy(Box<Vec<u8>>),
}

impl Tail {
    pub fn of(py: Python<'_>, bytes: &[u8]) -> Tail {
        Tail::Exact(PyBytes::new(py, bytes).unbind())
    }

    pub fn as_bytes<'a>(&'a self, py: Python<'_>) -> &'a [u8] {
        match self {
            Tail::Exact(bytes) => bytes.as_bytes(py),
            Tail::Roomy(buffer) => buffer,
        }
    }

    pub fn object<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        match self {
            Tail::Exact(bytes) => bytes.bind(py).clone(),
            Tail::Roomy(buffer) => PyBytes::new(py, buffer),
        }
    }

    pub fn clear(&mut self, py: Python<'_>) {
        match self {
            Tail::Exact(_) => *self = Tail::of(py, b""),
            Tail::Roomy(buffer) => buffer.clear(),
        }
    }

    /// Its bytes, in a buffer that holds `room` of them.
    pub fn widen(&mut self, py: Python<'_>, room: usize) -> &mut Vec<u8> {
        if let Tail::Exact(bytes) = self {
            *self = Tail::Roomy(Box::new(bytes.as_bytes(py).into()));
        }
        let Tail::Roomy(buffer) = self else { unreachable!() };
        buffer.reserve_exact(room.saturating_sub(buffer.len()));
        buffer
    }

    /// Gives up a buffer of more than `room` bytes.
    pub fn narrow(&mut self, py: Python<'_>, room: usize) {
        if matches!(self, Tail::Roomy(buffer) if buffer.capacity() > room) {
            *self = Tail::Exact(self.object(py).unbind());
        }
    }
}

impl<'py> IntoPyObject<'py> for &Tail {
    type Target = PyBytes;
    type Output = Bound<'py, PyBytes>;
    type Error = Infallible;

    fn into_pyobject(self, py: Python<'py>) -> Result<Self::Output, Infallible> {
        Ok(self.object(py))
    }
}

impl FromPyObject<'_, '_> for Tail {
    type Error = PyErr;

    fn extract(bytes: Borrowed<'_, '_, PyAny>) -> PyResult<Tail> {
        Ok(Tail::Exact(bytes.extract()?))
    }
}

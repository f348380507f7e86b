//! The Python class `Ids`: the ids of an acknowledgement, on their way from the request through the log to pending.rs.
//!
//! A consumer acknowledges a hundred entries at once. As Python objects their ids would be made on every node.

use pyo3::exceptions::PyIndexError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyIterator, PyList, PySlice, PyTuple};
use rmp::{decode, encode};

use crate::resp::number;
use crate::values::{Id, message_id};

/// `ms-seq`, in canonical form.
pub fn parse_id(text: &[u8]) -> Option<Id> {
    let (ms, rest) = number(text)?;
    let (seq, []) = number(rest.strip_prefix(b"-")?)? else { return None };
    Some((ms, seq))
}

#[pyclass(frozen, sequence, module = "riverbus._native")]
pub struct Ids(pub Vec<Id>);

impl Ids {
    fn objects<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        PyTuple::new(py, self.0.iter().map(|id| message_id(py, *id)).collect::<PyResult<Vec<_>>>()?)
    }
}

#[pymethods]
impl Ids {
    #[staticmethod]
    fn parse(arguments: &Bound<'_, PyList>) -> Option<Ids> {
        arguments.iter().map(|argument| parse_id(argument.extract().ok()?)).collect::<Option<_>>().map(Ids)
    }

    #[staticmethod]
    fn unpack(mut packed: &[u8]) -> Option<Ids> {
        let count = decode::read_array_len(&mut packed).ok().filter(|count| *count as usize <= packed.len() / 3)?;
        let mut ids = Vec::with_capacity(count as usize);
        for _ in 0..count {
            let Ok(2) = decode::read_array_len(&mut packed) else { return None };
            ids.push((decode::read_int(&mut packed).ok()?, decode::read_int(&mut packed).ok()?));
        }
        packed.is_empty().then_some(Ids(ids))
    }

    fn packed(&self, py: Python<'_>) -> std::io::Result<Py<PyBytes>> {
        let mut packed = Vec::with_capacity(size_of_val(&*self.0));
        encode::write_array_len(&mut packed, self.0.len() as u32)?;
        for (ms, seq) in &self.0 {
            encode::write_array_len(&mut packed, 2)?;
            encode::write_uint(&mut packed, *ms)?;
            encode::write_uint(&mut packed, *seq)?;
        }
        Ok(PyBytes::new(py, &packed).unbind())
    }

    fn __len__(&self) -> usize {
        self.0.len()
    }

    fn __getitem__<'py>(&self, at: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let length = self.0.len() as isize;
        if let Ok(slice) = at.cast::<PySlice>() {
            let some = slice.indices(length)?;
            let ids = (0..some.slicelength as isize).map(|each| self.0[(some.start + each * some.step) as usize]);
            return Ok(Bound::new(at.py(), Ids(ids.collect()))?.into_any());
        }
        let index: isize = at.extract()?;
        let id = self.0.get(if index < 0 { index + length } else { index } as usize);
        message_id(at.py(), *id.ok_or_else(|| PyIndexError::new_err("no such id"))?)
    }

    fn __iter__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyIterator>> {
        self.objects(py)?.try_iter()
    }

    fn __eq__(&self, other: &Bound<'_, PyAny>) -> PyResult<bool> {
        self.objects(other.py())?.eq(other)
    }

    fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
        self.objects(py)?.hash()
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        Ok(self.objects(py)?.to_string())
    }
}

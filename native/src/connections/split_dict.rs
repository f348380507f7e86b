//! The Python class `SplitDict`: a mapping from names to Python objects that may have millions of entries.
//!
//! A dict of that size stops the event loop when it grows or is copied. So a large mapping is spread over many dicts,
//! by a checksum of the name. Its order is the same in every process, which the simulator needs.

use pyo3::exceptions::PyKeyError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyIterator, PyList};
use pyo3::{PyTraverseError, PyVisit};

/// So many entries stay in one dict, where a lookup needs no checksum.
const UNSPLIT_MAX: usize = 16_384;
const PARTS: usize = 256;

type Value<'py> = Bound<'py, PyAny>;
type Name<'py> = Bound<'py, PyBytes>;

#[pyclass(generic, mapping, module = "riverbus._native")]
pub struct SplitDict {
    /// One dict, or `PARTS` of them until all are empty again.
    #[pyo3(get)]
    parts: Vec<Py<PyDict>>,
    length: usize,
}

fn part_of<'a, 'py>(parts: &'a [Py<PyDict>], name: &Name<'py>) -> &'a Bound<'py, PyDict> {
    let at = if parts.len() == 1 { 0 } else { crc32fast::hash(name.as_bytes()) as usize % PARTS };
    parts[at].bind(name.py())
}

impl SplitDict {
    pub fn find<'py>(&self, name: &Name<'py>) -> PyResult<Option<Value<'py>>> {
        if self.is_empty() {
            return Ok(None);
        }
        part_of(&self.parts, name).get_item(name)
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    fn split(&mut self, py: Python<'_>) -> PyResult<()> {
        let parts: Vec<_> = (0..PARTS).map(|_| PyDict::new(py).unbind()).collect();
        for (name, value) in self.parts[0].bind(py) {
            let name = name.cast_into::<PyBytes>()?;
            part_of(&parts, &name).set_item(&name, value)?;
        }
        self.parts = parts;
        Ok(())
    }
}

#[pymethods]
impl SplitDict {
    #[new]
    pub fn new(py: Python<'_>) -> Self {
        SplitDict { parts: vec![PyDict::new(py).unbind()], length: 0 }
    }

    fn __len__(&self) -> usize {
        self.length
    }

    fn __contains__(&self, name: &Name<'_>) -> PyResult<bool> {
        Ok(self.find(name)?.is_some())
    }

    fn __getitem__<'py>(&self, name: &Name<'py>) -> PyResult<Value<'py>> {
        self.find(name)?.ok_or_else(|| PyKeyError::new_err(name.clone().unbind()))
    }

    #[pyo3(signature = (name, default = None, /))]
    fn get<'py>(&self, name: &Name<'py>, default: Option<Value<'py>>) -> PyResult<Option<Value<'py>>> {
        Ok(self.find(name)?.or(default))
    }

    fn __setitem__(&mut self, name: &Name<'_>, value: &Value<'_>) -> PyResult<()> {
        let part = part_of(&self.parts, name);
        let before = part.len();
        part.set_item(name, value)?;
        self.length += part.len() - before;
        if self.parts.len() == 1 && self.length > UNSPLIT_MAX {
            self.split(name.py())?;
        }
        Ok(())
    }

    fn __delitem__(&mut self, name: &Name<'_>) -> PyResult<()> {
        part_of(&self.parts, name).del_item(name)?;
        self.length -= 1;
        if self.is_empty() && self.parts.len() > 1 {
            *self = Self::new(name.py());
        }
        Ok(())
    }

    /// Copies the names of each part when it reaches that part, so the mapping may change meanwhile.
    fn __iter__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyIterator>> {
        if let [only] = self.parts.as_slice() {
            return only.bind(py).keys().try_iter();
        }
        let parts = PyList::new(py, &self.parts)?;
        let copies = py.import("builtins")?.call_method1("map", (py.get_type::<PyList>(), parts))?;
        py.import("itertools")?.getattr("chain")?.call_method1("from_iterable", (copies,))?.try_iter()
    }

    fn items<'py>(&self, py: Python<'py>) -> Vec<(Value<'py>, Value<'py>)> {
        self.parts.iter().flat_map(|part| part.bind(py).iter()).collect()
    }

    /// The dicts break a cycle, so there is no `__clear__`.
    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        self.parts.iter().try_for_each(|part| visit.call(part))
    }
}

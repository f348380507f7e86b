//! Turns an HTTP connection's input into the items of wire/http.py.

use pyo3::gc::{PyTraverseError, PyVisit};
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyDict, PyList, PyTuple};

use super::head::{behind_scheme, refusal, Head};
use super::http::{Framer, Limits, Part};
use super::input::Input;
use crate::errors::caught;

#[pyclass(module = "riverbus._native")]
pub struct HttpReader {
    /// The classes of a request, of more of its body, and of a refusal.
    kinds: Option<Py<PyTuple>>,
    input: Input,
    framer: Framer,
}

#[pymethods]
impl HttpReader {
    #[new]
    fn new(kinds: Py<PyTuple>, head_bytes: usize, chunks: usize, piece_bytes: usize) -> Self {
        let framer = Framer::new(Limits { head_bytes, chunks, piece_bytes: piece_bytes.max(2) });
        HttpReader { kinds: Some(kinds), input: Input::default(), framer }
    }

    fn receive_data<'py>(this: &Bound<'py, Self>, data: &[u8]) -> PyResult<Bound<'py, PyList>> {
        let (py, mut parts) = (this.py(), Vec::new());
        let items = PyList::empty(py);
        let mut reader = this.borrow_mut();
        let Some(kinds) = reader.kinds.as_ref().map(|kinds| kinds.bind(py).clone()) else { return Ok(items) };
        let was_in_request = reader.is_in_request();
        let HttpReader { input, framer, .. } = &mut *reader;
        let outcome = caught(|| input.feed(data, |data| framer.read(data, &mut parts))).unwrap_or_else(|panic| {
            reader.stop();
            Err(refusal(500, format!("the server has failed to read this request: {panic}")))
        });
        let has_begun = parts.is_empty() && !was_in_request && reader.is_in_request();
        drop(reader);
        if has_begun {
            items.append(py.None())?;
        }
        for Part { head, body, is_complete } in parts {
            let body = PyByteArray::new(py, &body);
            items.append(match head {
                Some(head) => request(&kinds.get_item(0)?, &head, body, is_complete)?,
                None => kinds.get_item(1)?.call1((body, is_complete))?,
            })?;
        }
        if let Err(refusal) = outcome {
            items.append(kinds.get_item(2)?.call1((refusal.status, refusal.text))?)?;
        }
        Ok(items)
    }

    fn stop(&mut self) {
        self.input = Input::default();
        self.framer.stop();
    }

    #[getter]
    fn has_more(&self) -> bool {
        self.framer.has_more
    }

    #[getter]
    fn held_bytes(&self) -> usize {
        self.input.len()
    }

    #[getter]
    fn is_in_request(&self) -> bool {
        self.input.len() > 0 || self.framer.is_in_body()
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.kinds)
    }

    fn __clear__(&mut self) {
        self.kinds = None;
    }
}

fn request<'py>(
    kind: &Bound<'py, PyAny>,
    head: &Head,
    body: Bound<'py, PyByteArray>,
    is_complete: bool,
) -> PyResult<Bound<'py, PyAny>> {
    let py = kind.py();
    let headers = PyDict::new(py);
    for (name, value) in &head.headers {
        headers.set_item(PyBytes::new(py, name.as_bytes()), PyBytes::new(py, value))?;
    }
    let (path, query) = head.url.split_once('?').unwrap_or((&head.url, ""));
    let path = behind_scheme(path).and_then(|rest| rest.find('/').map(|at| &rest[at..])).unwrap_or(path);
    kind.call1((head.method, path, query, headers, head.keep_alive, body, head.is_websocket, is_complete))
}

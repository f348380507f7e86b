//! A request as Python sees it, from its head to the end of its response.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyString, PyTuple};
use pyo3::{PyTraverseError, PyVisit};

use super::connection::HttpConnection;
use super::head::{Head, behind_scheme};

#[derive(Clone, Copy, PartialEq)]
pub enum Stage {
    Unanswered,
    Responding, // the head of its response is written
    Answered,
}

/// What has arrived of a body. It counts towards the total of its server for as long as it is held.
pub struct Body {
    bytes: Vec<u8>,
    total: Arc<AtomicUsize>,
}

impl Body {
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn add(&mut self, more: Vec<u8>) {
        self.total.fetch_add(more.len(), Relaxed);
        if self.bytes.is_empty() {
            self.bytes = more;
        } else {
            self.bytes.extend(more);
        }
    }

    fn take(&mut self) -> Vec<u8> {
        self.total.fetch_sub(self.len(), Relaxed);
        std::mem::take(&mut self.bytes)
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        self.take();
    }
}

#[pyclass(module = "riverbus._native")]
pub struct Request {
    #[pyo3(get)]
    connection: Py<HttpConnection>,
    #[pyo3(get)]
    method: Py<PyString>,
    #[pyo3(get)]
    path: Py<PyString>,
    #[pyo3(get)]
    query: Py<PyString>,
    #[pyo3(get)]
    headers: Py<PyDict>,
    #[pyo3(get)]
    is_websocket: bool,
    #[pyo3(get, set)]
    pub keep_alive: bool,
    #[pyo3(get)]
    pub is_complete: bool,
    #[pyo3(get)]
    pub fault: Option<(u16, String)>,
    #[pyo3(get, set)]
    pub state: Option<Py<PyAny>>,
    pub body: Body,
    pub stage: Stage,
    pub is_head: bool,
    expects_continue: bool,
}

#[pymethods]
impl Request {
    #[getter]
    fn body(&self) -> &[u8] {
        &self.body.bytes
    }

    #[getter]
    fn body_bytes(&self) -> usize {
        self.body.len()
    }

    #[getter]
    fn is_responding(&self) -> bool {
        self.stage == Stage::Responding
    }

    #[getter]
    fn is_answered(&self) -> bool {
        self.stage == Stage::Answered
    }

    fn header(&self, name: &Bound<'_, PyBytes>) -> PyResult<String> {
        let Some(value) = self.headers.bind(name.py()).get_item(name)? else { return Ok(String::new()) };
        Ok(value.cast::<PyBytes>()?.as_bytes().iter().copied().map(char::from).collect())
    }

    fn take_body(slf: &Bound<'_, Self>) -> PyResult<Vec<u8>> {
        let body = slf.borrow_mut().body.take();
        Self::turn_at(slf).map_or(Ok(()), |connection| HttpConnection::apply_backpressure(&connection))?;
        Ok(body)
    }

    fn set_deadline(slf: &Bound<'_, Self>, seconds: f64) -> PyResult<()> {
        Self::turn_at(slf).map_or(Ok(()), |connection| HttpConnection::set_deadline(&connection, seconds))
    }

    fn send_continue(slf: &Bound<'_, Self>) -> PyResult<()> {
        let mut this = slf.borrow_mut();
        let is_due = std::mem::take(&mut this.expects_continue) && !this.is_complete && this.stage == Stage::Unanswered;
        drop(this);
        Self::send(slf, if is_due { b"HTTP/1.1 100 Continue\r\n\r\n" } else { b"" })
    }

    fn begin(slf: &Bound<'_, Self>, status: u16, lines: &Bound<'_, PyTuple>) -> PyResult<()> {
        if slf.borrow().stage != Stage::Unanswered {
            return Ok(());
        }
        let service = slf.borrow().connection.borrow(slf.py()).service(slf.py());
        let head = service.borrow_mut().encode(&mut slf.borrow_mut(), status, lines, None)?;
        slf.borrow_mut().stage = Stage::Responding;
        Self::send(slf, &head)
    }

    fn write(slf: &Bound<'_, Self>, data: &Bound<'_, PyBytes>) -> PyResult<()> {
        let has_body = slf.borrow().is_responding() && !slf.borrow().is_head;
        Self::turn_at(slf).filter(|_| has_body).map_or(Ok(()), |connection| HttpConnection::write(&connection, data))
    }

    pub fn finish(slf: &Bound<'_, Self>) -> PyResult<()> {
        let was_answered = slf.borrow().is_answered();
        Self::retire(slf);
        Self::turn_at(slf).filter(|_| !was_answered).map_or(Ok(()), |it| HttpConnection::on_answered(&it, slf))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.connection)?;
        visit.call(&self.headers)?;
        visit.call(&self.state)
    }

    fn __clear__(&mut self) {
        self.state = None;
    }
}

impl Request {
    pub fn new<'py>(
        connection: &Bound<'py, HttpConnection>,
        head: &Head,
        total: Arc<AtomicUsize>,
    ) -> PyResult<Bound<'py, Request>> {
        let py = connection.py();
        let headers = PyDict::new(py);
        for (name, value) in &head.headers {
            headers.set_item(PyBytes::new(py, name.as_bytes()), PyBytes::new(py, value))?;
        }
        let (path, query) = head.url.split_once('?').unwrap_or((&head.url, ""));
        let path = behind_scheme(path).and_then(|rest| rest.find('/').map(|at| &rest[at..])).unwrap_or(path);
        let [method, path, query] = [head.method, path, query].map(|text| PyString::new(py, text).unbind());
        let request = Request {
            connection: connection.clone().unbind(),
            method,
            path,
            query,
            headers: headers.unbind(),
            is_websocket: head.is_websocket,
            keep_alive: head.keep_alive,
            is_complete: false,
            fault: None,
            state: None,
            body: Body { bytes: Vec::new(), total },
            stage: Stage::Unanswered,
            is_head: head.method == "HEAD",
            expects_continue: head.expects_continue,
        };
        Bound::new(py, request)
    }

    /// Its connection, while that still serves this request.
    pub fn turn_at<'py>(slf: &Bound<'py, Self>) -> Option<Bound<'py, HttpConnection>> {
        let connection = slf.borrow().connection.bind(slf.py()).clone();
        let is_its_turn = connection.borrow().request.as_ref().is_some_and(|request| request.is(slf));
        is_its_turn.then_some(connection)
    }

    /// It needs no response any more. This frees its body, and breaks the reference cycle with its `state`.
    pub fn retire(slf: &Bound<'_, Self>) {
        let mut this = slf.borrow_mut();
        this.stage = Stage::Answered;
        this.body.take();
        let _state = this.state.take();
        drop(this);
    }

    fn send(slf: &Bound<'_, Self>, data: &[u8]) -> PyResult<()> {
        let connection = Self::turn_at(slf).filter(|_| !data.is_empty());
        connection.map_or(Ok(()), |connection| HttpConnection::write(&connection, &PyBytes::new(slf.py(), data)))
    }
}

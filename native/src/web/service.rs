//! What the HTTP connections of one server share. Requests reach Python in batches, and responses leave it in batches.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::SystemTime;

use httpdate::HttpDate;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyString, PyTuple};
use pyo3::{PyTraverseError, PyVisit, intern};

use super::connection::HttpConnection;
use super::http::Limits;
use super::request::{Request, Stage};
use crate::sockets::write_each;

/// `Settings` of runtime/http_server.py, which explains them.
#[derive(Clone, Copy, FromPyObject)]
pub struct Settings {
    head_bytes: usize,
    piece_bytes: usize,
    chunks: usize,
    pub body_bytes: usize,
    pub request_s: f64,
    pub idle_s: f64,
    pub linger_s: f64,
}

impl Settings {
    pub fn limits(&self) -> Limits {
        Limits { head_bytes: self.head_bytes, chunks: self.chunks, piece_bytes: self.piece_bytes.max(2) }
    }
}

/// A larger body is written separately from its head, so that the sockets of many readers can share the body.
const JOINED_BYTES_MAX: usize = 64 << 10;

/// A request, and the status, the header lines and the body of its response.
type Answer<'py> = (Bound<'py, Request>, u16, Bound<'py, PyTuple>, Bound<'py, PyBytes>);

#[pyclass(module = "riverbus._native")]
pub struct HttpService {
    pub event_loop: Py<PyAny>,
    serve: Option<Py<PyAny>>,
    pub settings: Settings,
    phrases: HashMap<u16, String>,
    /// The last date that was sent, and its text.
    date: (HttpDate, String),
    pub body_total: Arc<AtomicUsize>,
    /// Connections that have something to do without new input.
    due: Vec<Py<HttpConnection>>,
    #[pyo3(get, set)]
    is_draining: bool,
}

#[pymethods]
impl HttpService {
    #[new]
    fn new(event_loop: Py<PyAny>, serve: Py<PyAny>, settings: Settings, phrases: HashMap<u16, String>) -> Self {
        let now = HttpDate::from(SystemTime::now());
        let (serve, date, body_total) = (Some(serve), (now, now.to_string()), Arc::default());
        HttpService { event_loop, serve, settings, phrases, date, body_total, due: Vec::new(), is_draining: false }
    }

    #[getter]
    fn body_bytes(&self) -> usize {
        self.body_total.load(Relaxed)
    }

    fn respond<'py>(slf: &Bound<'py, Self>, answers: Vec<Answer<'py>>) -> PyResult<()> {
        let py = slf.py();
        let mut encoded = Vec::with_capacity(answers.len());
        for (request, status, lines, body) in &answers {
            let (mut request, size) = (request.borrow_mut(), body.as_bytes().len());
            let mut bytes = slf.borrow_mut().encode(&mut request, *status, lines, Some(size))?;
            let body = (has_body(*status) && !request.is_head).then_some(body);
            let large_body = body.filter(|_| size > JOINED_BYTES_MAX);
            bytes.extend(body.filter(|_| large_body.is_none()).map_or(&[][..], |body| body.as_bytes()));
            encoded.push((bytes, large_body));
        }
        let (mut requests, mut transports, mut pieces) = (Vec::new(), Vec::new(), Vec::new());
        for ((request, ..), (bytes, large_body)) in answers.iter().zip(encoded) {
            if request.borrow().stage != Stage::Unanswered {
                continue;
            }
            request.borrow_mut().stage = Stage::Responding;
            requests.push(request);
            if let Some(connection) = Request::turn_at(request) {
                for piece in [PyBytes::new(py, &bytes)].into_iter().chain(large_body.cloned()) {
                    transports.push(HttpConnection::transport(&connection)?);
                    pieces.push(piece);
                }
            }
        }
        write_each(py, transports, pieces)?;
        requests.into_iter().try_for_each(Request::finish)
    }

    fn _go_on(slf: &Bound<'_, Self>) -> PyResult<()> {
        let (due, mut requests) = (std::mem::take(&mut slf.borrow_mut().due), Vec::new());
        for connection in &due {
            requests.extend(HttpConnection::go_on(connection.bind(slf.py()))?);
        }
        Self::serve(slf, requests)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.event_loop)?;
        visit.call(&self.serve)?;
        self.due.iter().try_for_each(|connection| visit.call(connection))
    }

    fn __clear__(&mut self) {
        self.serve = None;
        self.due.clear();
    }
}

impl HttpService {
    /// Shows Python these requests.
    pub fn serve<'py>(slf: &Bound<'py, Self>, requests: impl IntoIterator<Item = Bound<'py, Request>>) -> PyResult<()> {
        let (py, requests) = (slf.py(), Vec::from_iter(requests));
        let serve = slf.borrow().serve.as_ref().filter(|_| !requests.is_empty()).map(|serve| serve.clone_ref(py));
        serve.map_or(Ok(()), |serve| serve.call1(py, (requests,)).map(drop))
    }

    /// The connection goes on in the next turn of the loop: the caller may be in the middle of applying the log.
    pub fn line_up(slf: &Bound<'_, Self>, connection: &Bound<'_, HttpConnection>) -> PyResult<()> {
        let py = slf.py();
        slf.borrow_mut().due.push(connection.clone().unbind());
        if slf.borrow().due.len() == 1 {
            let event_loop = slf.borrow().event_loop.clone_ref(py);
            event_loop.call_method1(py, intern!(py, "call_soon"), (slf.getattr(intern!(py, "_go_on"))?,))?;
        }
        Ok(())
    }

    /// The head of a response. Without `body_bytes`, `lines` say how the body ends.
    pub fn encode(
        &mut self,
        request: &mut Request,
        status: u16,
        lines: &Bound<'_, PyTuple>,
        body_bytes: Option<usize>,
    ) -> PyResult<Vec<u8>> {
        let now = HttpDate::from(SystemTime::now());
        if now != self.date.0 {
            self.date = (now, now.to_string());
        }
        let joined_bytes = body_bytes.filter(|size| *size <= JOINED_BYTES_MAX).unwrap_or(0);
        let (mut bytes, mut digits) = (Vec::with_capacity(256 + joined_bytes), itoa::Buffer::new());
        let phrase = self.phrases.get(&status).map_or("", String::as_str);
        push(&mut bytes, &["HTTP/1.1 ", digits.format(status), " ", phrase, "\r\ndate: ", &self.date.1, "\r\n"]);
        for line in lines {
            push_line(&mut bytes, line.cast::<PyString>()?.to_str()?)?;
        }
        if let Some(size) = body_bytes.filter(|_| has_body(status)) {
            push(&mut bytes, &["content-length: ", digits.format(size), "\r\n"]);
        }
        request.keep_alive &= !self.is_draining;
        push(&mut bytes, &[if request.keep_alive { "\r\n" } else { "connection: close\r\n\r\n" }]);
        Ok(bytes)
    }
}

/// RFC 9110, section 8.6.
fn has_body(status: u16) -> bool {
    !matches!(status, 204 | 304)
}

fn push(bytes: &mut Vec<u8>, texts: &[&str]) {
    texts.iter().for_each(|text| bytes.extend(text.as_bytes()));
}

/// In Latin-1, as the headers of requests are read. A line break would let a quoted value add headers of its own.
fn push_line(bytes: &mut Vec<u8>, line: &str) -> PyResult<()> {
    for letter in line.chars() {
        match u8::try_from(letter) {
            Ok(b'\r' | b'\n' | 0) | Err(_) => {
                return Err(PyValueError::new_err(format!("a header must be one line of Latin-1, got {line:?}")));
            }
            Ok(byte) => bytes.push(byte),
        }
    }
    bytes.extend(b"\r\n");
    Ok(())
}

//! One HTTP connection: the order of its requests and responses, its deadline and its backpressure (RFC 9112, 9.3 to 9.6).
//!
//! It serves one request at a time. What a client has pipelined stays unparsed until the response is written, and the
//! connection is not read meanwhile. So all complete requests are answered, in order, before a refusal or the client's
//! end of input takes effect.
//!
//! It is a protocol in asyncio's sense, and does no I/O but through its transport. Python is shown a request whenever
//! there is news of it: its head, more of its body, a fault, or room for more of its response.

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use pyo3::{PyTraverseError, PyVisit, intern};

use super::head::{Head, Refusal, refusal};
use super::http::{Framer, Part};
use super::input::Input;
use super::request::{Request, Stage};
use super::service::{HttpService, Settings};
use crate::errors::caught;

type News<'py> = PyResult<Option<Bound<'py, Request>>>;

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Head, // the deadline of a head runs
    Idle, // all is answered, and the keep-alive timeout runs
    Busy, // with a request, or with pipelined input
    Over, // no more requests are served
}

#[pyclass(subclass, module = "riverbus._native")]
pub struct HttpConnection {
    service: Py<HttpService>,
    transport: Option<Py<PyAny>>,
    #[pyo3(get)]
    pub request: Option<Py<Request>>,
    input: Input,
    framer: Framer,
    phase: Phase,
    /// The one deadline, by the loop's clock, and how many seconds it allowed.
    deadline: (f64, f64),
    /// When it fires, and its handle. Timers are costly, so a later deadline leaves it as it is.
    timer: Option<(f64, Py<PyAny>)>,
    has_backlog: bool, // the framer has not seen all of `input`
    is_half_closed: bool,
    is_read_paused: bool,
    #[pyo3(get)]
    is_write_paused: bool,
}

#[pymethods]
impl HttpConnection {
    #[new]
    fn new(service: Bound<'_, HttpService>) -> Self {
        let framer = Framer::new(service.borrow().settings.limits());
        HttpConnection {
            service: service.unbind(),
            transport: None,
            request: None,
            input: Input::default(),
            framer,
            phase: Phase::Head,
            deadline: (f64::INFINITY, f64::INFINITY),
            timer: None,
            has_backlog: false,
            is_half_closed: false,
            is_read_paused: false,
            is_write_paused: false,
        }
    }

    #[getter]
    pub fn transport<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let transport = slf.borrow().transport.as_ref().map(|transport| transport.bind(slf.py()).clone());
        transport.ok_or_else(|| PyRuntimeError::new_err("the connection has not been made"))
    }

    #[getter]
    fn is_idle(&self) -> bool {
        self.phase == Phase::Idle && !self.has_backlog
    }

    #[getter]
    fn held_bytes(&self) -> usize {
        self.input.len()
    }

    fn receive_data<'py>(slf: &Bound<'py, Self>, data: &[u8]) -> News<'py> {
        if slf.borrow().phase == Phase::Over {
            return Ok(None);
        }
        let (part, outcome) = slf.borrow_mut().read(data);
        let news = Self::add(slf, part)?;
        if let Err(refusal) = outcome {
            return Self::fail(slf, refusal);
        }
        if slf.borrow().request.is_none() && !slf.borrow().has_backlog {
            Self::await_head(slf)?;
        }
        Self::apply_backpressure(slf)?;
        Ok(news)
    }

    pub fn apply_backpressure(slf: &Bound<'_, Self>) -> PyResult<()> {
        let body_bytes = Self::current(slf).map_or(0, |request| request.borrow().body.len());
        let must_pause = slf.borrow().has_backlog || body_bytes > Self::settings(slf).body_bytes;
        let was_paused = std::mem::replace(&mut slf.borrow_mut().is_read_paused, must_pause);
        if (must_pause || was_paused) && !Self::invoke(slf, "is_closing")? {
            Self::invoke(slf, if must_pause { "pause_reading" } else { "resume_reading" })?;
        }
        Ok(())
    }

    fn detach(slf: &Bound<'_, Self>) -> PyResult<()> {
        Self::stop_serving(slf).inspect(Request::retire);
        Self::set_timer(slf, f64::INFINITY)?;
        if slf.borrow().is_half_closed {
            Self::invoke(slf, "close")?; // the next protocol would never learn of it
        }
        Self::apply_backpressure(slf)
    }

    fn connection_made(slf: &Bound<'_, Self>, transport: Py<PyAny>) -> PyResult<()> {
        let _before = slf.borrow_mut().transport.replace(transport);
        Self::set_deadline(slf, Self::settings(slf).request_s)
    }

    fn connection_lost(slf: &Bound<'_, Self>, _error: &Bound<'_, PyAny>) -> PyResult<()> {
        Self::invoke(slf, "close")?;
        Self::set_timer(slf, f64::INFINITY)?;
        let Some(request) = Self::stop_serving(slf).filter(|it| it.borrow().stage != Stage::Answered) else {
            return Ok(());
        };
        request.borrow_mut().fault = Some((400, "the client has gone".into()));
        let outcome = Self::show(slf, Some(request.clone()));
        let _state = request.borrow_mut().state.take();
        outcome
    }

    fn data_received(slf: &Bound<'_, Self>, data: &[u8]) -> PyResult<()> {
        Self::show(slf, Self::receive_data(slf, data)?)
    }

    /// True keeps the connection open for the responses.
    fn eof_received(slf: &Bound<'_, Self>) -> PyResult<bool> {
        slf.borrow_mut().is_half_closed = true;
        Self::line_up(slf)?;
        Ok(slf.borrow().phase != Phase::Over)
    }

    fn pause_writing(&mut self) {
        self.is_write_paused = true;
    }

    fn resume_writing(slf: &Bound<'_, Self>) -> PyResult<()> {
        slf.borrow_mut().is_write_paused = false;
        Self::line_up(slf)
    }

    fn _on_timer(slf: &Bound<'_, Self>) -> PyResult<()> {
        let ((at, seconds), timer) = (slf.borrow().deadline, slf.borrow().timer.as_ref().map(|timer| timer.0));
        if timer.is_some_and(|fired_at| fired_at < at) {
            return Self::set_timer(slf, at);
        }
        Self::set_timer(slf, f64::INFINITY)?;
        let is_in_head = slf.borrow().phase == Phase::Head && slf.borrow().input.len() > 0;
        let late = |what| refusal(408, format!("{what} has not arrived within {seconds} s"));
        let news = match Self::current(slf) {
            Some(request) if request.borrow().is_complete => {
                request.borrow_mut().fault = Some((504, format!("there is no response after {seconds} s")));
                Some(request)
            }
            Some(_) => Self::fail(slf, late("the request's body"))?,
            None if is_in_head => Self::fail(slf, late("the request"))?,
            None => return Self::invoke(slf, "close").map(drop),
        };
        Self::show(slf, news)
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.service)?;
        visit.call(&self.transport)?;
        visit.call(&self.request)?;
        visit.call(self.timer.as_ref().map(|timer| &timer.1))
    }

    fn __clear__(&mut self) {
        (self.transport, self.request, self.timer) = (None, None, None);
    }
}

// --- requests ---------------------------------------------------------------------------------------------------------

impl HttpConnection {
    /// Parses up to the end of the request whose turn it is, and holds the rest.
    fn read(&mut self, data: &[u8]) -> (Part, Result<(), Refusal>) {
        let may_parse = self.framer.is_in_body() || (self.request.is_none() && !self.is_write_paused);
        let (HttpConnection { input, framer, .. }, mut part) = (&mut *self, Part::default());
        let parse = |data: &mut &[u8]| if may_parse { framer.read(data, &mut part) } else { Ok(()) };
        let mut outcome = caught(|| input.feed(data, parse))
            .unwrap_or_else(|panic| Err(refusal(500, format!("the server has failed to read this request: {panic}"))));
        let holds_input = self.input.len() > 0;
        self.has_backlog = holds_input && (part.is_complete || !may_parse);
        if outcome.is_ok() && self.is_half_closed && !self.has_backlog && (holds_input || self.framer.is_in_body()) {
            outcome = Err(refusal(400, "the client closed its side of the connection in the middle of a request"));
        }
        (part, outcome)
    }

    /// Adds what was parsed to its request. The body of one that is answered already is dropped.
    fn add<'py>(slf: &Bound<'py, Self>, Part { head, body, is_complete }: Part) -> News<'py> {
        let request = match head {
            Some(head) => Some(Self::begin_request(slf, &head)?),
            None => Self::current(slf).filter(|_| is_complete || !body.is_empty()),
        };
        let Some(request) = request else { return Ok(None) };
        request.borrow_mut().is_complete = is_complete;
        if request.borrow().stage != Stage::Answered {
            request.borrow_mut().body.add(body);
            return Ok(Some(request));
        }
        if is_complete {
            Self::end_request(slf)?;
        }
        Ok(None)
    }

    fn begin_request<'py>(slf: &Bound<'py, Self>, head: &Head) -> PyResult<Bound<'py, Request>> {
        let total = slf.borrow().service.borrow(slf.py()).body_total.clone();
        let request = Request::new(slf, head, total)?;
        let mut this = slf.borrow_mut();
        (this.request, this.phase) = (Some(request.clone().unbind()), Phase::Busy);
        Ok(request)
    }

    /// The response is written.
    pub fn on_answered(slf: &Bound<'_, Self>, request: &Bound<'_, Request>) -> PyResult<()> {
        let (keep_alive, is_complete) = (request.borrow().keep_alive, request.borrow().is_complete);
        if !keep_alive {
            let is_sending = !is_complete || slf.borrow().has_backlog;
            return Self::close(slf, is_sending);
        }
        if is_complete {
            Self::end_request(slf)?;
        } else {
            Self::set_deadline(slf, Self::settings(slf).request_s)?; // for the rest of the body
        }
        Self::apply_backpressure(slf)
    }

    fn end_request(slf: &Bound<'_, Self>) -> PyResult<()> {
        let _request = slf.borrow_mut().request.take();
        if slf.borrow().has_backlog {
            Self::set_deadline(slf, f64::INFINITY)?;
            return Self::line_up(slf);
        }
        Self::await_head(slf)
    }

    /// All input so far is parsed, and all requests are answered.
    fn await_head(slf: &Bound<'_, Self>) -> PyResult<()> {
        if slf.borrow().is_half_closed {
            return Self::close(slf, false);
        }
        let (settings, mut this) = (Self::settings(slf), slf.borrow_mut());
        let seconds;
        (this.phase, seconds) = match (this.phase, this.input.len()) {
            (Phase::Busy, 0) => (Phase::Idle, settings.idle_s),
            (Phase::Busy | Phase::Idle, 1..) => (Phase::Head, settings.request_s),
            _ => return Ok(()),
        };
        drop(this);
        Self::set_deadline(slf, seconds)
    }

    /// Serves without new input.
    pub fn go_on<'py>(slf: &Bound<'py, Self>) -> News<'py> {
        if Self::invoke(slf, "is_closing")? {
            return Ok(None);
        }
        let news = Self::receive_data(slf, b"")?;
        Ok(news.or_else(|| Self::current(slf).filter(|request| request.borrow().stage == Stage::Responding)))
    }

    /// Ends the input. Python answers the request with its fault, unless a response has begun.
    fn fail<'py>(slf: &Bound<'py, Self>, Refusal { status, text }: Refusal) -> News<'py> {
        slf.borrow_mut().stop_reading();
        let request = Self::current(slf).map_or_else(|| Self::begin_request(slf, &Head::default()), Ok)?;
        let mut failed = request.borrow_mut();
        (failed.fault, failed.keep_alive) = (Some((status, text)), false);
        let stage = failed.stage;
        drop(failed);
        if stage != Stage::Unanswered {
            Self::close(slf, true)?;
        }
        Ok((stage != Stage::Answered).then_some(request))
    }

    fn show<'py>(slf: &Bound<'py, Self>, news: Option<Bound<'py, Request>>) -> PyResult<()> {
        let service = slf.borrow().service(slf.py());
        HttpService::serve(&service, news)
    }

    fn line_up(slf: &Bound<'_, Self>) -> PyResult<()> {
        let service = slf.borrow().service(slf.py());
        HttpService::line_up(&service, slf)
    }

    fn current<'py>(slf: &Bound<'py, Self>) -> Option<Bound<'py, Request>> {
        slf.borrow().request.as_ref().map(|request| request.bind(slf.py()).clone())
    }

    pub fn service<'py>(&self, py: Python<'py>) -> Bound<'py, HttpService> {
        self.service.bind(py).clone()
    }

    fn settings(slf: &Bound<'_, Self>) -> Settings {
        slf.borrow().service.borrow(slf.py()).settings
    }
}

// --- the transport and the deadline -----------------------------------------------------------------------------------

impl HttpConnection {
    /// If the client is still sending, an ordinary close resets the connection, which may cost it the last response.
    /// So its input is dropped for a while.
    fn close(slf: &Bound<'_, Self>, is_sending: bool) -> PyResult<()> {
        Self::stop_serving(slf);
        let must_linger = is_sending && !slf.borrow().is_half_closed;
        if !must_linger || Self::invoke(slf, "is_closing")? || !Self::invoke(slf, "can_write_eof")? {
            return Self::invoke(slf, "close").map(drop);
        }
        Self::apply_backpressure(slf)?;
        Self::set_deadline(slf, Self::settings(slf).linger_s)?;
        Self::invoke(slf, "write_eof").map(drop)
    }

    fn stop_reading(&mut self) {
        (self.input, self.has_backlog) = (Input::default(), false);
        self.framer.stop();
    }

    /// Returns the request whose turn it was.
    fn stop_serving<'py>(slf: &Bound<'py, Self>) -> Option<Bound<'py, Request>> {
        let mut this = slf.borrow_mut();
        this.stop_reading();
        this.phase = Phase::Over;
        this.request.take().map(|request| request.into_bound(slf.py()))
    }

    pub fn write(slf: &Bound<'_, Self>, data: &Bound<'_, PyBytes>) -> PyResult<()> {
        Self::transport(slf)?.call_method1(intern!(slf.py(), "write"), (data,)).map(drop)
    }

    /// Calls a method of the transport, and returns whether its result is true.
    fn invoke(slf: &Bound<'_, Self>, method: &str) -> PyResult<bool> {
        Self::transport(slf)?.call_method0(method)?.is_truthy()
    }

    pub fn set_deadline(slf: &Bound<'_, Self>, seconds: f64) -> PyResult<()> {
        let at = Self::event_loop(slf).call_method0(intern!(slf.py(), "time"))?.extract::<f64>()? + seconds;
        slf.borrow_mut().deadline = (at, seconds);
        let is_earlier = slf.borrow().timer.as_ref().is_none_or(|timer| at < timer.0);
        if is_earlier {
            Self::set_timer(slf, at)?;
        }
        Ok(())
    }

    /// Cancels the last timer even if it has fired: its handle would keep this object in a cycle.
    fn set_timer(slf: &Bound<'_, Self>, at: f64) -> PyResult<()> {
        let last = slf.borrow_mut().timer.take();
        last.map(|(_, handle)| handle.call_method0(slf.py(), "cancel")).transpose()?;
        if at.is_finite() {
            let handle = Self::event_loop(slf).call_method1("call_at", (at, slf.getattr("_on_timer")?))?;
            slf.borrow_mut().timer = Some((at, handle.unbind()));
        }
        Ok(())
    }

    fn event_loop<'py>(slf: &Bound<'py, Self>) -> Bound<'py, PyAny> {
        slf.borrow().service.borrow(slf.py()).event_loop.bind(slf.py()).clone()
    }
}

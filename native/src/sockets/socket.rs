//! One client's socket, with the methods of an asyncio transport. It calls those of an asyncio protocol.
//!
//! Each method changes the state first, and then calls `settle`, which acts on it and may call Python.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use mio::event::Event;
use pyo3::call::PyCallArgs;
use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyString};
use pyo3::{IntoPyObjectExt, PyTraverseError, PyVisit, intern};

use super::certificates::TlsConfig;
use super::intake::{Intake, Reading, feed};
use super::poll::{Pass, Sockets};
use super::proxy_header::{Fault, HeaderReader};
use super::shared::{SharedOutput, borrowed};
use super::stream::Stream;
use super::tls::Tls;
use super::tls_sessions::Failure;
use crate::system;

const HIGH_BYTES: usize = 64 << 10; // asyncio's default
/// A TLS client may send its close_notify at any time. If the socket were closed by then, the kernel would answer with
/// a reset, and drop the output that it still has. So `close` lingers, for so long and so much.
const PARTING_S: f64 = 2.0;
const PARTING_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Open,
    Closing,   // it ends when all is sent
    Parting,   // over TLS: it drops its input, and lingers for PARTING_S when all is sent
    Lingering, // it drops its input, and ends when all is sent and the client has closed
    Ended,
}

#[pyclass(module = "riverbus._native")]
pub struct Socket {
    sockets: Py<Sockets>,
    pub number: usize,
    stream: Stream,
    peer: Option<SocketAddr>,
    header: Option<Box<HeaderReader>>, // while it waits for one
    protocol: Option<Py<PyAny>>,
    reading: Option<Reading>,
    failure: Option<Box<Failure>>,
    phase: Phase,
    high_bytes: usize,
    low_bytes: usize,
    droppable_bytes: usize, // of the input, while it lingers
    is_full: bool,          // the protocol was asked to pause
    is_paused: bool,
    is_writable: bool,
    has_reported_eof: bool,
    is_in_ready_queue: bool,
    is_claimed: bool, // `write_each` is about to write to its descriptor
}

fn pair_of(address: SocketAddr) -> (String, u16) {
    (address.ip().to_string(), address.port())
}

#[pymethods]
impl Socket {
    fn set_protocol(slf: &Bound<'_, Self>, protocol: Py<PyAny>) {
        Self::clear_reader(slf);
        let _before = slf.borrow_mut().protocol.replace(protocol);
    }

    fn get_protocol(&self, py: Python<'_>) -> Option<Py<PyAny>> {
        self.protocol.as_ref().map(|protocol| protocol.clone_ref(py))
    }

    fn expect_header(&mut self, bytes_max: usize) {
        self.header = Some(Box::new(HeaderReader::new(bytes_max)));
    }

    fn set_peer(&mut self, host: &str, port: u16) -> PyResult<()> {
        self.peer = Some(SocketAddr::new(host.parse::<IpAddr>()?, port));
        Ok(())
    }

    fn start_tls(slf: &Bound<'_, Self>, config: &TlsConfig, received: &[u8]) -> PyResult<()> {
        let tls = Tls::new(config).map_err(|Failure(_, reason)| PyOSError::new_err(reason))?;
        Self::decrypt(slf, Box::new(tls), received)?; // no data can precede the server's answer to the hello
        Self::settle(slf)
    }

    #[getter]
    fn is_broken(&self) -> bool {
        self.stream.is_broken
    }

    #[getter]
    fn is_hung_up(&self) -> bool {
        self.stream.is_hung_up
    }

    #[getter]
    fn tls_failure(&self) -> Option<(&str, &str)> {
        self.failure.as_deref().map(|Failure(kind, details)| (*kind, details.as_str()))
    }

    #[pyo3(signature = (reader, owner, intake, bytes_max = usize::MAX))]
    fn set_reader(
        slf: &Bound<'_, Self>,
        reader: Bound<'_, PyAny>,
        owner: Py<PyAny>,
        intake: Py<Intake>,
        bytes_max: usize,
    ) -> PyResult<()> {
        let may_have_more = reader.hasattr(intern!(slf.py(), "has_more"))?;
        let reading = Reading { reader: reader.unbind(), owner, intake, may_have_more, fed_bytes: 0, bytes_max };
        if !slf.borrow().is_closing() {
            let _before = slf.borrow_mut().reading.replace(reading);
        }
        Ok(())
    }

    fn clear_reader(slf: &Bound<'_, Self>) -> usize {
        let reading = slf.borrow_mut().reading.take();
        reading.map_or(0, |reading| reading.fed_bytes)
    }

    fn pause_reading(&mut self) {
        self.is_paused = true;
    }

    fn resume_reading(slf: &Bound<'_, Self>) {
        slf.borrow_mut().is_paused = false;
        Self::maybe_enqueue_ready(slf);
    }

    fn is_reading(&self) -> bool {
        !self.is_paused && !self.is_closing()
    }

    fn write(slf: &Bound<'_, Self>, data: &Bound<'_, PyAny>) -> PyResult<()> {
        let data = match data.cast::<PyBytes>() {
            Ok(data) => borrowed(data.clone()),
            Err(_) => pyo3::buffer::PyBuffer::<u8>::get(data)?.to_vec(slf.py())?.into(),
        };
        if !data.is_empty() && !slf.borrow().is_closing() {
            slf.borrow_mut().stream.write(data);
        }
        Self::settle(slf)
    }

    fn can_write_eof(&self) -> bool {
        true
    }

    fn write_eof(slf: &Bound<'_, Self>) -> PyResult<()> {
        slf.borrow_mut().stream.end_output();
        Self::settle(slf)
    }

    pub fn get_write_buffer_size(&self) -> usize {
        self.stream.unsent_bytes()
    }

    fn share_output(&mut self, shared: &SharedOutput) {
        self.stream.shared = Some(shared.clone());
    }

    fn shared_bytes(&self) -> usize {
        self.stream.shared_bytes()
    }

    #[pyo3(signature = (high = None, low = None))]
    fn set_write_buffer_limits(slf: &Bound<'_, Self>, high: Option<usize>, low: Option<usize>) -> PyResult<()> {
        let mut this = slf.borrow_mut();
        this.high_bytes = high.unwrap_or(low.map_or(HIGH_BYTES, |low| 4 * low));
        this.low_bytes = low.unwrap_or(this.high_bytes / 4).min(this.high_bytes);
        let is_exceeded = this.stream.unsent_bytes() > this.high_bytes;
        drop(this);
        if is_exceeded {
            Self::settle(slf)?;
        }
        Ok(())
    }

    fn acknowledged_bytes(&mut self) -> u64 {
        self.stream.acknowledged_bytes()
    }

    fn restart_count(&mut self) {
        self.stream.restart_count();
    }

    fn is_closing(&self) -> bool {
        self.phase != Phase::Open
    }

    fn close(slf: &Bound<'_, Self>) -> PyResult<()> {
        let phase = if slf.borrow().stream.tls.is_some() { Phase::Parting } else { Phase::Closing };
        let was_sent = slf.borrow().stream.unsent_bytes() == 0;
        Self::begin_closing(slf, phase, PARTING_BYTES)?;
        if was_sent && slf.borrow().phase == Phase::Parting {
            Self::linger_briefly(slf)?; // only the close_notify waits, for which the caller has set no deadline
        }
        Ok(())
    }

    fn linger(slf: &Bound<'_, Self>, bytes_max: usize) -> PyResult<()> {
        Self::begin_closing(slf, Phase::Lingering, bytes_max)
    }

    pub fn abort(slf: &Bound<'_, Self>) -> PyResult<()> {
        let mut this = slf.borrow_mut();
        this.phase = Phase::Ended;
        let (socket, number) = (this.stream.release(), this.number);
        drop(this);
        Self::clear_reader(slf);
        socket.map_or(Ok(()), |socket| Sockets::remove(&Self::sockets(slf), number, socket))
    }

    #[pyo3(signature = (name, default = None))]
    fn get_extra_info(slf: &Bound<'_, Self>, name: &str, default: Option<Py<PyAny>>) -> PyResult<Py<PyAny>> {
        let (py, this) = (slf.py(), slf.borrow());
        match name {
            "socket" => slf.into_py_any(py),
            "peername" => this.getpeername().into_py_any(py),
            "sockname" => this.getsockname().into_py_any(py),
            "sslcontext" if this.stream.tls.is_some() => true.into_py_any(py),
            _ => default.into_py_any(py),
        }
    }

    fn getpeername(&self) -> Option<(String, u16)> {
        self.peer.map(pair_of)
    }

    fn getsockname(&self) -> Option<(String, u16)> {
        self.stream.socket()?.local_addr().ok().map(pair_of)
    }

    fn fileno(&self) -> RawFd {
        self.stream.socket().map_or(-1, AsRawFd::as_raw_fd)
    }

    fn setsockopt(&self, level: i32, name: i32, value: i32) {
        if let Some(socket) = self.stream.socket() {
            let _ = system::set_option(socket, level, name, value);
        }
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.sockets)?;
        visit.call(&self.protocol)?;
        self.reading.as_ref().map_or(Ok(()), |reading| reading.traverse(&visit))
    }

    fn __clear__(&mut self) {
        (self.protocol, self.reading) = (None, None);
    }
}

// --- the state, and what follows from it ------------------------------------------------------------------------------

impl Socket {
    pub fn new(sockets: Py<Sockets>, socket: TcpStream, peer: Option<SocketAddr>) -> Socket {
        Socket {
            sockets,
            number: 0,
            stream: Stream::new(socket),
            peer,
            header: None,
            protocol: None,
            reading: None,
            failure: None,
            phase: Phase::Open,
            high_bytes: HIGH_BYTES,
            low_bytes: HIGH_BYTES / 4,
            droppable_bytes: 0,
            is_full: false,
            is_paused: false,
            is_writable: false,
            has_reported_eof: false,
            is_in_ready_queue: false,
            is_claimed: false,
        }
    }

    fn sockets<'py>(slf: &Bound<'py, Self>) -> Bound<'py, Sockets> {
        slf.borrow().sockets.bind(slf.py()).clone()
    }

    /// Calls a method of the protocol, and returns whether its result is true.
    pub fn notify<'py>(
        slf: &Bound<'py, Self>,
        method: &Bound<'py, PyString>,
        arguments: impl PyCallArgs<'py>,
    ) -> PyResult<bool> {
        let Some(protocol) = slf.borrow().get_protocol(slf.py()) else { return Ok(false) };
        let result = protocol.bind(slf.py()).call_method1(method, arguments).and_then(|result| result.is_truthy());
        result.or_else(|error| Sockets::report(&Self::sockets(slf), error, Some(slf)).map(|()| false))
    }

    /// Also breaks the reference cycle with the protocol.
    pub fn notify_lost(slf: &Bound<'_, Self>) -> PyResult<()> {
        let outcome = Self::notify(slf, intern!(slf.py(), "connection_lost"), (slf.py().None(),));
        let _protocol = slf.borrow_mut().protocol.take();
        outcome.map(drop)
    }

    fn begin_closing(slf: &Bound<'_, Self>, phase: Phase, droppable_bytes: usize) -> PyResult<()> {
        let mut this = slf.borrow_mut();
        if this.is_closing() {
            return Ok(());
        }
        (this.phase, this.droppable_bytes) = (phase, droppable_bytes);
        if phase != Phase::Closing {
            this.stream.end_output();
        }
        drop(this);
        Self::maybe_enqueue_ready(slf);
        Self::settle(slf)
    }

    fn linger_briefly(slf: &Bound<'_, Self>) -> PyResult<()> {
        slf.borrow_mut().phase = Phase::Lingering;
        let event_loop = Sockets::event_loop(&Self::sockets(slf));
        event_loop.call_method1("call_later", (PARTING_S, slf.getattr("abort")?)).map(drop)
    }

    /// Ends the connection if that is due, or notifies the protocol that the backlog has passed one of its marks.
    pub fn settle(slf: &Bound<'_, Self>) -> PyResult<()> {
        let (py, mut this) = (slf.py(), slf.borrow_mut());
        let unsent = this.stream.unsent_bytes();
        let is_over = match this.phase {
            Phase::Open => false,
            Phase::Closing => unsent == 0,
            Phase::Parting | Phase::Lingering => unsent == 0 && this.stream.has_input_ended,
            Phase::Ended => return Ok(()),
        };
        if is_over || this.stream.is_broken {
            drop(this);
            Self::abort(slf)
        } else if this.phase == Phase::Parting && unsent == 0 {
            drop(this);
            Self::linger_briefly(slf)
        } else if this.is_full != (unsent > if this.is_full { this.low_bytes } else { this.high_bytes }) {
            this.is_full = !this.is_full;
            let method = if this.is_full { intern!(py, "pause_writing") } else { intern!(py, "resume_writing") };
            drop(this);
            Self::notify(slf, method, ()).map(drop)
        } else {
            Ok(())
        }
    }
}

// --- for `write_each` -------------------------------------------------------------------------------------------------

impl Socket {
    /// False if the socket is claimed already, or if `claim` would run Python code.
    pub fn can_be_claimed(&self) -> bool {
        let calls_python = self.stream.tls.as_ref().is_some_and(|tls| tls.calls_python());
        !self.is_claimed && !calls_python
    }

    /// Returns what the caller has to send, and where, before it calls `on_sent`. If None, it has to call `settle`.
    pub fn claim(&mut self, data: Bytes) -> Option<(i32, Bytes)> {
        if data.is_empty() || self.is_closing() {
            return None;
        }
        let records = self.stream.seal(data)?;
        let Some(descriptor) = self.stream.idle_descriptor() else {
            self.stream.write_records(records);
            return None;
        };
        self.is_claimed = true;
        Some((descriptor, records))
    }

    /// True if all was sent. Otherwise the caller has to call `settle`.
    pub fn on_sent(&mut self, records: Bytes, sent: Option<usize>) -> bool {
        let is_done = sent == Some(records.len());
        self.is_claimed = false;
        self.stream.on_sent(records, sent);
        is_done
    }
}

// --- for the poll -----------------------------------------------------------------------------------------------------

impl Socket {
    /// True if the socket has to join the queue of ready ones.
    pub fn on_event(&mut self, event: &Event) -> bool {
        let has_failed = event.is_error() || event.is_write_closed();
        self.stream.is_hung_up |= event.is_read_closed() || event.is_error();
        self.stream.is_readable |= event.is_readable() || self.stream.is_hung_up;
        self.is_writable |= (event.is_writable() || has_failed) && self.stream.unsent_bytes() > 0;
        self.joins_ready_queue()
    }

    fn has_input(&self) -> bool {
        let stream = &self.stream;
        match self.phase {
            Phase::Open => !self.is_paused && !self.has_reported_eof && (stream.is_readable || stream.has_input_ended),
            Phase::Parting | Phase::Lingering => stream.is_readable && !stream.has_input_ended,
            Phase::Closing | Phase::Ended => false,
        }
    }

    fn joins_ready_queue(&mut self) -> bool {
        let joins = !self.is_in_ready_queue && (self.is_writable || self.has_input());
        self.is_in_ready_queue |= joins;
        joins
    }

    fn maybe_enqueue_ready(slf: &Bound<'_, Self>) {
        if slf.borrow_mut().joins_ready_queue() {
            Self::sockets(slf).borrow_mut().enqueue_ready(slf.clone().unbind());
        }
    }

    /// Writes what waits, and reads once.
    pub fn serve<'py>(slf: &Bound<'py, Self>, pass: &mut Pass<'py>) -> PyResult<()> {
        let mut outcome = Ok(());
        if std::mem::take(&mut slf.borrow_mut().is_writable) {
            slf.borrow_mut().stream.flush();
            outcome = Self::settle(slf);
        }
        if slf.borrow().has_input() {
            outcome = outcome.and(Self::read(slf, pass)).and(Self::settle(slf));
        }
        slf.borrow_mut().is_in_ready_queue = false;
        Self::maybe_enqueue_ready(slf);
        outcome
    }

    fn read<'py>(slf: &Bound<'py, Self>, pass: &mut Pass<'py>) -> PyResult<()> {
        let (py, mut this) = (slf.py(), slf.borrow_mut());
        let mut received = if this.stream.has_input_ended { &[] } else { this.stream.read(&mut pass.buffer) };
        pass.read_bytes += received.len();
        if this.is_closing() {
            this.stream.is_broken |= received.len() > this.droppable_bytes;
            this.droppable_bytes = this.droppable_bytes.saturating_sub(received.len());
            return Ok(());
        }
        if received.is_empty() {
            let has_ended = this.stream.has_input_ended;
            this.has_reported_eof = has_ended;
            drop(this);
            let stays_open = !has_ended || Self::notify(slf, intern!(py, "eof_received"), ())?;
            return if stays_open { Ok(()) } else { Self::close(slf) };
        }
        if let Some(reader) = this.header.take() {
            drop(this);
            Self::read_header(slf, reader, &mut received)?;
            this = slf.borrow_mut();
            if received.is_empty() || this.is_closing() {
                return Ok(());
            }
        }
        let tls = this.stream.tls.take(); // a handshake may call Python, so the socket can't stay borrowed
        drop(this);
        let data = match tls {
            Some(tls) => PyBytes::new(py, &Self::decrypt(slf, tls, received)?),
            None => PyBytes::new(py, received),
        };
        Self::deliver(slf, data, pass)
    }

    /// The protocol may name its successor, which receives what is left of `data`.
    fn read_header(slf: &Bound<'_, Self>, mut reader: Box<HeaderReader>, data: &mut &[u8]) -> PyResult<()> {
        let py = slf.py();
        match reader.read(data) {
            Ok(None) => slf.borrow_mut().header = Some(reader),
            Ok(Some(header)) => _ = Self::notify(slf, intern!(py, "on_header"), (header.source.map(pair_of),))?,
            Err(Fault::Missing) => _ = Self::notify(slf, intern!(py, "on_missing_header"), ())?,
            Err(Fault::Invalid(reason)) => _ = Self::notify(slf, intern!(py, "on_invalid_header"), (reason,))?,
        }
        Ok(())
    }

    fn decrypt(slf: &Bound<'_, Self>, mut tls: Box<Tls>, records: &[u8]) -> PyResult<Vec<u8>> {
        let (was_handshaking, mut data) = (tls.is_handshaking(), Vec::with_capacity(records.len()));
        let outcome = tls.open(records, &mut data);
        let has_shaken_hands = was_handshaking && !tls.is_handshaking() && outcome.is_ok();
        let mut this = slf.borrow_mut();
        this.stream.write_records(tls.take_records());
        this.stream.tls = Some(tls);
        match outcome {
            Ok(has_closed) => this.stream.has_input_ended |= has_closed,
            Err(failure) => {
                (this.failure, this.stream.is_broken) = (Some(Box::new(failure)), true);
                data.clear();
            }
        }
        drop(this);
        if has_shaken_hands {
            Self::notify(slf, intern!(slf.py(), "on_handshake"), ())?;
        }
        Ok(data)
    }

    fn deliver<'py>(slf: &Bound<'py, Self>, data: Bound<'py, PyBytes>, pass: &mut Pass<'py>) -> PyResult<()> {
        let (py, size) = (slf.py(), data.as_bytes().len());
        if size == 0 || slf.borrow().is_closing() {
            return Ok(());
        }
        let reading = slf.borrow_mut().reading.as_mut().and_then(|reading| reading.admit(py, size, &pass.batches));
        let Some(reading) = reading else { return Self::notify(slf, intern!(py, "data_received"), (data,)).map(drop) };
        match catch_unwind(AssertUnwindSafe(|| feed(&mut pass.batches, reading, &data))) {
            Ok(Ok(false)) => {}
            Ok(Ok(true)) => pass.unfinished.push(slf.clone()),
            Ok(Err(error)) => Sockets::report(&Self::sockets(slf), error, Some(slf))?,
            Err(_panic) => Self::abort(slf)?, // a reader has no state but that of its connection
        }
        Ok(())
    }
}

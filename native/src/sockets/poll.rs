//! All listeners and sockets of an event loop, behind one descriptor.
//!
//! Events are edge-triggered, so a socket stays in the queue of ready ones until it has nothing more. A poll reads each
//! at most once. If some are left, it makes the descriptor readable again, and the loop does its other work first.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

use mio::net::{TcpListener, UnixListener};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use pyo3::{PyTraverseError, PyVisit, intern};

use super::intake::Batch;
use super::socket::Socket;

const READ_BYTES: usize = 256 << 10; // of one socket in one poll
const POLL_BYTES: usize = 16 << 20; // of all sockets
const POLL_SOCKETS: usize = 1024;
const ACCEPT_AGAIN_S: f64 = 0.1; // after the system had no file or no memory for a connection
const WAKER: Token = Token(usize::MAX);
const FIRST_LISTENER: usize = usize::MAX / 2; // the tokens below are positions in `sockets`

enum Listening {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listening {
    fn accept(&self) -> io::Result<(OwnedFd, Option<SocketAddr>)> {
        match self {
            Listening::Tcp(listener) => listener.accept().map(|(socket, peer)| (socket.into(), Some(peer))),
            Listening::Unix(listener) => listener.accept().map(|(socket, _)| (socket.into(), None)),
        }
    }

    fn descriptor(&self) -> RawFd {
        match self {
            Listening::Tcp(listener) => listener.as_raw_fd(),
            Listening::Unix(listener) => listener.as_raw_fd(),
        }
    }
}

struct Listener {
    listening: Listening,
    on_accepted: Py<PyAny>,
    accepts: usize, // in one poll
    is_ready: bool,
    is_stalled: bool, // it waits for ACCEPT_AGAIN_S
}

/// What one poll needs and gathers.
pub struct Pass<'py> {
    pub buffer: Vec<u8>,
    pub read_bytes: usize,
    pub batches: Vec<Batch<'py>>,
    /// Sockets whose readers have more than they gave.
    pub unfinished: Vec<Bound<'py, Socket>>,
}

#[pyclass(weakref, module = "riverbus._native")]
pub struct Sockets {
    event_loop: Py<PyAny>,
    poll: Poll,
    events: Events,
    waker: Waker,
    will_poll: bool, // a poll runs, or the waker has asked for one
    buffer: Vec<u8>,
    listeners: BTreeMap<usize, Listener>,
    next_listener: usize,
    sockets: Vec<Option<Py<Socket>>>,
    free: Vec<usize>,
    ready: VecDeque<Py<Socket>>,
    ended: Vec<Py<Socket>>, // their protocols don't know yet
}

#[pymethods]
impl Sockets {
    #[new]
    fn new(event_loop: Py<PyAny>) -> PyResult<Self> {
        let poll = Poll::new()?;
        Ok(Sockets {
            event_loop,
            waker: Waker::new(poll.registry(), WAKER)?,
            poll,
            events: Events::with_capacity(POLL_SOCKETS),
            will_poll: false,
            buffer: Vec::new(),
            listeners: BTreeMap::new(),
            next_listener: FIRST_LISTENER,
            sockets: Vec::new(),
            free: Vec::new(),
            ready: VecDeque::new(),
            ended: Vec::new(),
        })
    }

    fn fileno(&self) -> RawFd {
        self.poll.as_raw_fd()
    }

    fn listen(&mut self, descriptor: RawFd, on_accepted: Py<PyAny>, accepts: usize) -> PyResult<usize> {
        let socket = std::net::TcpListener::from(owned(descriptor)?);
        socket.set_nonblocking(true)?;
        let listening = match socket.local_addr() {
            Ok(_) => Listening::Tcp(TcpListener::from_std(socket)),
            Err(_) => Listening::Unix(OwnedFd::from(socket).into()),
        };
        let number = self.next_listener;
        self.poll.registry().register(&mut SourceFd(&descriptor), Token(number), Interest::READABLE)?;
        self.next_listener += 1;
        self.listeners.insert(number, Listener { listening, on_accepted, accepts, is_ready: false, is_stalled: false });
        Ok(number)
    }

    fn stop_listening(slf: &Bound<'_, Self>, number: usize) {
        let listener = slf.borrow_mut().listeners.remove(&number);
        if let Some(listener) = listener {
            slf.borrow().deregister(listener.listening.descriptor());
        }
    }

    fn adopt<'py>(slf: &Bound<'py, Self>, descriptor: RawFd) -> PyResult<Bound<'py, Socket>> {
        let socket = TcpStream::from(owned(descriptor)?);
        socket.set_nonblocking(true)?;
        let peer = socket.peer_addr().ok();
        Self::add(slf, socket, peer)
    }

    /// An exception that must end the program, such as KeyboardInterrupt, is raised after the others had their turn.
    fn poll(slf: &Bound<'_, Self>) -> PyResult<()> {
        let py = slf.py();
        let (count, buffer) = slf.borrow_mut().begin_poll(py)?;
        let mut pass = Pass { buffer, read_bytes: 0, batches: Vec::new(), unfinished: Vec::new() };
        let mut outcome = Ok(());
        for _ in 0..count {
            let Some(socket) = slf.borrow_mut().ready.pop_front() else { break };
            outcome = outcome.and(Socket::serve(socket.bind(py), &mut pass));
            if pass.read_bytes >= POLL_BYTES {
                break;
            }
        }
        for batch in pass.batches {
            outcome = outcome.and(batch.deliver().or_else(|error| Self::report(slf, error, None)));
        }
        for socket in pass.unfinished {
            outcome = outcome.and(Socket::notify(&socket, intern!(py, "data_received"), (&b""[..],)).map(drop));
        }
        let ready: Vec<usize> =
            slf.borrow().listeners.iter().filter(|(_, each)| each.is_ready).map(|(&number, _)| number).collect();
        for number in ready {
            outcome = outcome.and(Self::accept(slf, number));
        }
        slf.borrow_mut().end_poll(pass.buffer);
        outcome
    }

    fn _accept_again(&mut self, number: usize) {
        if let Some(listener) = self.listeners.get_mut(&number) {
            (listener.is_ready, listener.is_stalled) = (true, false);
            self.wake();
        }
    }

    fn _report_ended(slf: &Bound<'_, Self>) -> PyResult<()> {
        let ended = std::mem::take(&mut slf.borrow_mut().ended);
        let outcomes: Vec<_> = ended.iter().map(|socket| Socket::notify_lost(socket.bind(slf.py()))).collect();
        outcomes.into_iter().collect()
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.event_loop)?;
        self.listeners.values().try_for_each(|listener| visit.call(&listener.on_accepted))?;
        self.sockets.iter().flatten().chain(&self.ready).chain(&self.ended).try_for_each(|socket| visit.call(socket))
    }

    fn __clear__(&mut self) {
        self.listeners.clear();
        self.sockets.fill_with(|| None);
        self.ready.clear();
        self.ended.clear();
    }
}

impl Sockets {
    /// Returns how many sockets to serve, and the buffer to read into.
    fn begin_poll(&mut self, py: Python<'_>) -> io::Result<(usize, Vec<u8>)> {
        match self.poll.poll(&mut self.events, Some(Duration::ZERO)) {
            Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
            _ => self.will_poll = true,
        }
        for event in &self.events {
            let Token(number) = event.token();
            if let Some(Some(socket)) = self.sockets.get(number) {
                if socket.borrow_mut(py).on_event(event) {
                    self.ready.push_back(socket.clone_ref(py));
                }
            } else if let Some(listener) = self.listeners.get_mut(&number) {
                listener.is_ready = !listener.is_stalled;
            }
        }
        let buffer = if self.buffer.is_empty() { vec![0; READ_BYTES] } else { std::mem::take(&mut self.buffer) };
        Ok((self.ready.len().min(POLL_SOCKETS), buffer))
    }

    fn end_poll(&mut self, buffer: Vec<u8>) {
        (self.buffer, self.will_poll) = (buffer, false);
        if !self.ready.is_empty() || self.listeners.values().any(|listener| listener.is_ready) {
            self.wake();
        }
    }

    fn wake(&mut self) {
        if !self.will_poll {
            self.will_poll = self.waker.wake().is_ok();
        }
    }

    fn accept(slf: &Bound<'_, Self>, number: usize) -> PyResult<()> {
        let py = slf.py();
        for count in 0.. {
            let mut this = slf.borrow_mut();
            let Some(listener) = this.listeners.get_mut(&number).filter(|each| count < each.accepts) else { break };
            let (socket, peer) = match listener.listening.accept() {
                Ok(accepted) => accepted,
                Err(error) if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::Interrupted) => continue,
                Err(error) => {
                    (listener.is_ready, listener.is_stalled) = (false, error.kind() != ErrorKind::WouldBlock);
                    if listener.is_stalled {
                        drop(this);
                        let again = (ACCEPT_AGAIN_S, slf.getattr("_accept_again")?, number);
                        Self::event_loop(slf).call_method1("call_later", again)?;
                    }
                    break;
                }
            };
            let on_accepted = listener.on_accepted.clone_ref(py);
            drop(this);
            // A socket that the system can't watch is closed.
            let Ok(socket) = Self::add(slf, socket.into(), peer) else { continue };
            if let Err(error) = on_accepted.call1(py, (&socket,)) {
                Self::report(slf, error, Some(&socket))?;
            }
        }
        Ok(())
    }

    fn add<'py>(slf: &Bound<'py, Self>, socket: TcpStream, peer: Option<SocketAddr>) -> PyResult<Bound<'py, Socket>> {
        let _ = socket.set_nodelay(true); // a Unix socket has no such option
        let descriptor = socket.as_raw_fd();
        let socket = Bound::new(slf.py(), Socket::new(slf.clone().unbind(), socket, peer))?;
        let mut this = slf.borrow_mut();
        let number = this.free.last().copied().unwrap_or(this.sockets.len());
        let interests = Interest::READABLE | Interest::WRITABLE;
        this.poll.registry().register(&mut SourceFd(&descriptor), Token(number), interests)?;
        if this.free.pop().is_none() {
            this.sockets.push(None);
        }
        this.sockets[number] = Some(socket.clone().unbind());
        socket.borrow_mut().number = number;
        Ok(socket)
    }

    /// Closing is not enough while another process has the same socket open.
    fn deregister(&self, descriptor: RawFd) {
        let _ = self.poll.registry().deregister(&mut SourceFd(&descriptor));
    }

    pub fn event_loop<'py>(slf: &Bound<'py, Self>) -> Bound<'py, PyAny> {
        slf.borrow().event_loop.bind(slf.py()).clone()
    }

    /// The socket has something to do that no event will announce.
    pub fn enqueue_ready(&mut self, socket: Py<Socket>) {
        self.ready.push_back(socket);
        self.wake();
    }

    /// Closes a socket. Its protocol hears of it later, because the caller may be in the middle of anything.
    pub fn remove(slf: &Bound<'_, Self>, number: usize, socket: TcpStream) -> PyResult<()> {
        let mut this = slf.borrow_mut();
        this.deregister(socket.as_raw_fd());
        this.free.push(number);
        let (is_first, ended) = (this.ended.is_empty(), this.sockets[number].take());
        this.ended.extend(ended);
        drop(this);
        let event_loop = Self::event_loop(slf);
        if is_first && !event_loop.call_method0("is_closed")?.is_truthy()? {
            event_loop.call_method1("call_soon", (slf.getattr("_report_ended")?,))?;
        }
        Ok(())
    }

    /// Treats the exception of a callback as asyncio does: the loop's handler gets it, and the connection ends.
    pub fn report(slf: &Bound<'_, Self>, error: PyErr, socket: Option<&Bound<'_, Socket>>) -> PyResult<()> {
        let py = slf.py();
        socket.map_or(Ok(()), Socket::abort)?;
        if !error.is_instance_of::<PyException>(py) {
            return Err(error);
        }
        let context = PyDict::new(py);
        context.set_item("message", "the callback of a client's socket failed")?;
        context.set_item("exception", error.into_value(py))?;
        Self::event_loop(slf).call_method1("call_exception_handler", (context,)).map(drop)
    }
}

fn owned(descriptor: RawFd) -> io::Result<OwnedFd> {
    if descriptor < 0 {
        return Err(io::Error::from_raw_os_error(libc::EBADF));
    }
    // SAFETY: the caller gives the descriptor away, as `socket.detach` does.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

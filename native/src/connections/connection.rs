//! The Python class `Connection`, the base of every session: its output, its commands in flight, and the part of its
//! state that a whole turn's batches read and change without calling Python.

use pyo3::exceptions::{PyAssertionError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyString, PyTuple};
use pyo3::{PyTraverseError, PyVisit, intern};

use super::backlog::Span;
use super::flight::Flight;
use super::in_transit::{Clock, InTransit, Stamp};
use super::line::Line;
use super::turn::{Connections, Queue};
use crate::values::add_to;
use crate::web::pings::with_pings;

/// An item of a connection's output queue.
pub enum Piece {
    Reply(Py<PyBytes>),
    Messages(Py<PyBytes>, Stamp),
    /// Messages for a subscriber that is behind (backlog.rs).
    Backlog(Span),
}

impl Piece {
    /// Returns the first encoded messages, unless this is a reply.
    fn first_messages(&self, py: Python<'_>) -> Option<(Py<PyBytes>, Stamp)> {
        match self {
            Piece::Reply(_) => None,
            Piece::Messages(data, stamp) => Some((data.clone_ref(py), *stamp)),
            Piece::Backlog(span) => Some(span.first(py)),
        }
    }
}

impl From<Py<PyBytes>> for Piece {
    fn from(reply: Py<PyBytes>) -> Self {
        Piece::Reply(reply)
    }
}

/// A piece that has left the queue, with its stamp unless it is a reply.
type Popped<'py> = (Bound<'py, PyBytes>, Option<Stamp>);

#[pyclass(subclass, module = "riverbus._native")]
#[derive(Default)]
pub struct Connection {
    pub line: Line<Piece>,
    pub flight: Flight,
    shared: Option<Py<Connections>>,
    /// Copied from `Limits`, so that a delivery need not borrow `shared`.
    take_bytes: usize,
    clock: Clock,
    in_transit: InTransit,
    queued_messages: usize,
    bytes_since_ping: usize,
    #[pyo3(get)]
    message_bytes: usize,
    #[pyo3(get)]
    pub has_leftover: bool,
    #[pyo3(get)]
    complete_takes: u64,
    #[pyo3(get)]
    pub is_dirty: bool,
    #[pyo3(get)]
    pub is_closed: bool,

    // connections.pyi says what these mean.
    #[pyo3(get, set)]
    pub id: u64,
    #[pyo3(get, set)]
    lane: u16,
    #[pyo3(get, set)]
    pub output: Option<Py<PyAny>>,
    #[pyo3(get, set)]
    pub encoder: Option<Py<PyAny>>,
    #[pyo3(get, set)]
    traffic: Option<Py<PyAny>>,
    #[pyo3(get, set)]
    pub last_command: Option<Py<PyString>>,
    #[pyo3(get, set)]
    pub active_at: f64,
    #[pyo3(get, set)]
    pub rights_changed_at: f64,
    #[pyo3(get, set)]
    pub published: usize,
    #[pyo3(get, set)]
    pub published_bytes: usize,
    #[pyo3(get)]
    taken_bytes: usize,
    #[pyo3(get, set)]
    ping_spacing_bytes: usize,
    #[pyo3(get, set)]
    pub is_direct: bool,
    #[pyo3(get, set)]
    pub is_alone: bool,
    #[pyo3(get, set)]
    pub is_lagging: bool,
    #[pyo3(get, set)]
    pub is_blocked: bool,
    #[pyo3(get, set)]
    pub is_held_back: bool,
    #[pyo3(get, set)]
    pub is_closing: bool,
    #[pyo3(get, set)]
    pub wants_room: bool,
    #[pyo3(get, set)]
    pub watches_output: bool,
    #[pyo3(get, set)]
    pub has_long_replies: bool,
}

/// Joins the pieces of one connection after the other. Subscribers that wait for their turn to be written collect the
/// same pieces as their neighbours in the queue. They share one copy, instead of a megabyte being copied for each.
#[derive(Default)]
pub struct Joiner<'py> {
    last: Option<(Vec<Bound<'py, PyBytes>>, Bound<'py, PyBytes>)>,
    last_pinged: Option<Pinged<'py>>,
}

/// The arguments and the result of a call of `with_pings`.
struct Pinged<'py> {
    frames: Bound<'py, PyBytes>,
    spacing: usize,
    output: Bound<'py, PyBytes>,
    bytes_since_ping: usize,
}

impl<'py> Joiner<'py> {
    fn join(&mut self, py: Python<'py>, pieces: Vec<Bound<'py, PyBytes>>) -> PyResult<Bound<'py, PyBytes>> {
        match (&pieces[..], &self.last) {
            ([only], _) => Ok(only.clone()),
            (_, Some((last, joined))) if last.iter().map(Bound::as_ptr).eq(pieces.iter().map(Bound::as_ptr)) => {
                Ok(joined.clone())
            }
            _ => {
                // `PyBytes::new_with` would first fill its memory with zeros.
                let joined = PyBytes::new(py, b"").call_method1(intern!(py, "join"), (&pieces,))?.cast_into()?;
                Ok(self.last.insert((pieces, joined)).1.clone())
            }
        }
    }

    /// Calls `with_pings`, unless the previous connection had the same frames, whose result is then shared.
    fn add_pings(&mut self, frames: Bound<'py, PyBytes>, spacing: usize) -> &Pinged<'py> {
        self.last_pinged.take_if(|last| !last.frames.is(&frames) || last.spacing != spacing);
        self.last_pinged.get_or_insert_with(|| {
            let (output, bytes_since_ping) = with_pings(frames.as_bytes(), spacing);
            Pinged { output: PyBytes::new(frames.py(), &output), frames, spacing, bytes_since_ping }
        })
    }
}

impl Connection {
    /// Puts `this`, which is `self`, into a queue of those that have something to write, unless it is in one.
    pub fn enqueue(&mut self, this: &Bound<'_, Connection>, queue: Queue) {
        if let Some(shared) = self.shared.as_ref().filter(|_| !self.is_dirty && !self.is_closed) {
            self.is_dirty = true;
            shared.borrow_mut(this.py()).queues[queue as usize].push(self.lane.into(), this.clone().unbind());
        }
    }

    /// Changes the output of a connection that is not closed.
    fn write(this: &Bound<'_, Self>, change: impl FnOnce(&mut Line<Piece>)) {
        let mut connection = this.borrow_mut();
        if !connection.is_closed {
            change(&mut connection.line);
            connection.enqueue(this, Queue::Replied);
        }
    }

    /// True if new messages would have to wait for more than the next write.
    fn is_behind(&self) -> bool {
        self.is_blocked || self.message_bytes > self.take_bytes
    }

    /// Queues encoded messages. The caller has to `enqueue` the connection.
    #[inline]
    pub fn add_messages(&mut self, data: &Bound<'_, PyBytes>, messages: u32) {
        let stamp = Stamp { time: self.clock.now(), messages };
        match self.shared.as_ref().filter(|_| self.is_behind()) {
            None => self.line.deliver(Piece::Messages(data.clone().unbind(), stamp)),
            Some(shared) => {
                let last = match self.line.before_delivery() {
                    Some(Piece::Backlog(span)) => Some(span),
                    _ => None,
                };
                if let Some(span) = shared.borrow_mut(data.py()).backlog.add(data, stamp, last) {
                    self.line.deliver(Piece::Backlog(span));
                }
            }
        }
        self.message_bytes += data.as_bytes().len();
        self.queued_messages += messages as usize;
    }

    /// Removes the next piece to write, given that the write has `taken` bytes of messages so far.
    ///
    /// A full socket is given no messages, and any other socket only `take_bytes`, because joining makes a copy. A
    /// piece that is larger than that is taken alone, even without replies, so that sockets can share the piece.
    fn pop<'py>(&mut self, py: Python<'py>, taken: &mut usize, is_first: bool) -> Option<Popped<'py>> {
        let first = self.line.unsent.front_mut()?;
        let (data, stamp) = match first {
            Piece::Reply(_) if *taken > self.take_bytes => return None,
            Piece::Reply(reply) => {
                let reply = reply.bind(py).clone();
                self.line.pop(reply.as_bytes().len());
                return Some((reply, None));
            }
            _ => first.first_messages(py)?,
        };
        let data = data.into_bound(py);
        let size = data.as_bytes().len();
        if self.is_blocked || (!is_first && *taken + size > self.take_bytes) {
            return None;
        }
        let has_more = if let Piece::Backlog(span) = first { span.advance() } else { false };
        if !has_more {
            self.line.pop(0);
        }
        *taken += size;
        self.message_bytes -= size;
        self.queued_messages -= stamp.messages as usize;
        Some((data, Some(stamp)))
    }

    /// Asks the output how many bytes have arrived.
    fn acknowledged_bytes(this: &Bound<'_, Self>) -> PyResult<usize> {
        let py = this.py();
        let output = this.borrow().output.as_ref().map(|output| output.bind(py).clone());
        output.map_or(Ok(0), |output| output.call_method0(intern!(py, "acknowledged_bytes"))?.extract())
    }

    /// Returns the output with the ping frames that `ping_spacing_bytes` requires. Most writes need none.
    fn space_pings<'py>(&mut self, data: Bound<'py, PyBytes>, joiner: &mut Joiner<'py>) -> Bound<'py, PyBytes> {
        if self.ping_spacing_bytes == 0 || self.is_closing || data.as_bytes().is_empty() {
            return data;
        }
        self.bytes_since_ping += data.as_bytes().len();
        if self.bytes_since_ping <= self.ping_spacing_bytes {
            return data;
        }
        let pinged = joiner.add_pings(data, self.ping_spacing_bytes);
        self.bytes_since_ping = pinged.bytes_since_ping;
        pinged.output.clone()
    }

    /// Removes the output for one write, and returns it as one piece. If more can be written, it queues the connection.
    pub fn take_with<'py>(this: &Bound<'py, Self>, joiner: &mut Joiner<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let (py, mut connection) = (this.py(), this.borrow_mut());
        connection.is_dirty = false;
        if connection.in_transit.is_due() {
            drop(connection);
            let acknowledged = Self::acknowledged_bytes(this)?;
            connection = this.borrow_mut();
            connection.in_transit.acknowledge(acknowledged);
        }
        let (mut pieces, mut taken, start) = (Vec::new(), 0, connection.taken_bytes);
        let mut end = start;
        while let Some((mut piece, stamp)) = connection.pop(py, &mut taken, pieces.is_empty()) {
            if !piece.is_exact_instance_of::<PyBytes>() {
                drop(connection);
                let size = piece.as_bytes().len();
                piece = this.call_method1(intern!(py, "own_part"), (piece,))?.cast_into()?;
                taken += piece.as_bytes().len().saturating_sub(size);
                connection = this.borrow_mut();
            }
            end += piece.as_bytes().len();
            if let Some(stamp) = stamp {
                connection.in_transit.add(stamp, end, piece.as_bytes().len());
            }
            pieces.push(piece);
        }
        connection.has_leftover = !connection.line.unsent.is_empty();
        if !connection.has_leftover {
            connection.complete_takes += 1;
        } else if !connection.is_blocked {
            connection.enqueue(this, Queue::Receivers);
        }
        drop(connection);
        let data = joiner.join(py, pieces)?;
        connection = this.borrow_mut();
        let data = connection.space_pings(data, joiner);
        let size = data.as_bytes().len();
        if start + size > end {
            connection.in_transit.shift(start, start + size - end);
        }
        connection.taken_bytes += size;
        let traffic = connection.traffic.as_ref().map(|traffic| traffic.bind(py).clone());
        drop(connection);
        if let Some(traffic) = traffic {
            add_to(&traffic, intern!(py, "sent_bytes"), size)?;
        }
        Ok(data)
    }

    /// Encodes a reply into its slot, and returns its size. Returns 0 if the reply is too long or has to wait.
    pub fn fill_if_short(this: &Bound<'_, Self>, slot: u64, reply: &Bound<'_, PyAny>, most: usize) -> PyResult<usize> {
        let (py, state) = (this.py(), this.borrow());
        let has_room = !state.is_closed && !state.has_long_replies && state.has_room_for(py, slot);
        let encoder = state.encoder.as_ref().filter(|_| has_room).map(|encoder| encoder.bind(py).clone());
        drop(state);
        let Some(encoder) = encoder else { return Ok(0) };
        let Ok(data) = encoder.call_method1(intern!(py, "encode_within"), (reply, most))?.cast_into::<PyBytes>() else {
            return Ok(0);
        };
        let size = data.as_bytes().len();
        Self::fill(this, slot, data).and(Ok(size))
    }

    pub fn check_open(&self, slot: u64) -> PyResult<()> {
        let is_right = self.is_closed || self.line.is_open(slot);
        is_right.then_some(()).ok_or_else(|| PyValueError::new_err("this slot waits for no reply"))
    }
}

#[pymethods]
impl Connection {
    /// The arguments are those of the subclass.
    #[new]
    #[pyo3(signature = (*_arguments, **_named))]
    fn new(_arguments: &Bound<'_, PyTuple>, _named: Option<&Bound<'_, PyDict>>) -> Self {
        Connection { rights_changed_at: f64::NEG_INFINITY, ..Connection::default() }
    }

    fn attach(&mut self, shared: Bound<'_, Connections>) {
        self.take_bytes = shared.borrow().limits.take_bytes;
        self.clock = shared.borrow().clock.clone();
        self.shared = Some(shared.unbind());
    }

    fn drop_output(&mut self) {
        (self.is_closed, self.is_direct, self.line) = (true, false, Line::default());
        (self.message_bytes, self.queued_messages, self.has_leftover) = (0, 0, false);
        self.in_transit = InTransit::default();
    }

    // --- commands in flight

    fn begin(&mut self, order: u8, count: usize, bytes: usize) {
        self.flight.begin(order, count, bytes);
    }

    fn end(&mut self, order: u8, count: usize, bytes: usize) {
        self.flight.end(order, count, bytes);
    }

    fn may_start(&self, py: Python<'_>, order: u8) -> bool {
        let reads_max = self.shared.as_ref().map_or(0, |shared| shared.borrow(py).limits.reads);
        self.flight.may_start(order, reads_max)
    }

    #[getter]
    fn commands_in_flight(&self) -> usize {
        self.flight.commands
    }

    #[getter]
    fn bytes_in_flight(&self) -> usize {
        self.flight.bytes
    }

    #[getter]
    fn reads_in_flight(&self) -> usize {
        self.flight.reads
    }

    #[getter]
    fn writes_in_flight(&self) -> usize {
        self.flight.writes
    }

    // --- output

    fn reserve(&mut self) -> u64 {
        self.line.reserve()
    }

    fn hold_behind(&mut self, slot: u64) -> PyResult<()> {
        self.check_open(slot)?;
        if !self.is_closed {
            self.line.hold_behind(slot);
        }
        Ok(())
    }

    fn fill(this: &Bound<'_, Self>, slot: u64, data: Bound<'_, PyBytes>) -> PyResult<()> {
        let bytes = data.as_bytes().len();
        this.borrow().check_open(slot)?;
        Self::write(this, |line| line.fill(slot, data.unbind(), bytes));
        Ok(())
    }

    fn add_reply(this: &Bound<'_, Self>, data: Bound<'_, PyBytes>) {
        let bytes = data.as_bytes().len();
        Self::write(this, |line| line.add(data.unbind().into(), bytes));
    }

    fn add_ahead(this: &Bound<'_, Self>, data: Bound<'_, PyBytes>) {
        let bytes = data.as_bytes().len();
        Self::write(this, |line| line.add_ahead(data.unbind().into(), bytes));
    }

    #[pyo3(signature = (data, messages = 1))]
    fn deliver(this: &Bound<'_, Self>, data: Bound<'_, PyBytes>, messages: u32) {
        let mut connection = this.borrow_mut();
        if !connection.is_closed {
            connection.add_messages(&data, messages);
            connection.enqueue(this, Queue::Replied);
        }
    }

    fn unconfirmed_messages(this: &Bound<'_, Self>) -> PyResult<Option<(f64, usize)>> {
        let acknowledged = Self::acknowledged_bytes(this)?;
        let mut connection = this.borrow_mut();
        let queued = connection.queued_messages;
        Ok(match connection.in_transit.after(acknowledged) {
            Some((time, written)) => Some((time, written + queued)),
            None if queued == 0 => None,
            None => connection.line.pieces().find_map(|it| it.first_messages(this.py())).map(|it| (it.1.time, queued)),
        })
    }

    #[getter]
    #[inline]
    pub fn is_backlog_full(&self, py: Python<'_>) -> bool {
        let is_at_limit = |shared: &Py<Connections>| self.message_bytes >= shared.borrow(py).subscriber_bytes_max;
        self.is_behind() && self.shared.as_ref().is_some_and(is_at_limit)
    }

    fn mark_dirty(this: &Bound<'_, Self>) {
        this.borrow_mut().enqueue(this, Queue::Replied);
    }

    fn take<'py>(this: &Bound<'py, Self>) -> PyResult<Bound<'py, PyBytes>> {
        Self::take_with(this, &mut Joiner::default())
    }

    #[getter]
    fn is_settled(&self) -> bool {
        self.line.is_settled()
    }

    #[getter]
    fn is_holding(&self) -> bool {
        self.line.is_holding()
    }

    #[getter]
    fn has_output(&self) -> bool {
        !self.line.unsent.is_empty()
    }

    #[getter]
    fn output_bytes(&self) -> usize {
        self.line.unsent_bytes + self.message_bytes
    }

    #[getter]
    fn ready_reply_bytes(&self) -> usize {
        self.line.unsent_bytes
    }

    #[getter]
    fn reply_bytes(&self) -> usize {
        self.line.reply_bytes()
    }

    pub fn has_room_for(&self, py: Python<'_>, slot: u64) -> bool {
        let most = self.shared.as_ref().map_or(0, |shared| shared.borrow(py).limits.reply_bytes);
        let is_congested = self.is_blocked || self.is_held_back || self.line.unsent_bytes > most;
        !is_congested && self.line.bytes_held_with(slot) <= most
    }

    fn check_output(&self) -> PyResult<()> {
        let Connection { line, flight, .. } = self;
        let faults = [
            (!flight.is_consistent(), "the commands in flight are miscounted"),
            ((flight.commands == 0) != line.is_settled(), "slots and commands in flight disagree"),
            (line.is_settled() && (line.held_bytes > 0 || line.is_holding()), "output is held behind nothing"),
            (!line.unsent.is_empty() && !self.is_dirty && !self.is_blocked, "output would never be written"),
        ];
        let fault = faults.into_iter().find(|(is_so, _)| *is_so && !self.is_closed);
        fault.map_or(Ok(()), |(_, text)| Err(PyAssertionError::new_err(text)))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.shared)?;
        [&self.output, &self.encoder, &self.traffic].into_iter().try_for_each(|each| visit.call(each))
    }

    fn __clear__(&mut self) {
        (self.shared, self.output, self.encoder, self.traffic) = (None, None, None, None);
    }
}

//! The Python class `Tickets`: for each command of a batch, the connection and the slot that wait for its reply.

use pyo3::exceptions::{PyIndexError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyString};
use pyo3::{PyTraverseError, PyVisit, intern};

use super::connection::Connection;
use super::flight::{READ, WRITE};
use super::read::ReadBase;
use super::turn::Queue;
use crate::sizes::{ITEM_BYTES, size_of};

pub struct Ticket {
    pub connection: Py<Connection>,
    pub slot: u64,
    /// How many replies the client expects.
    pub count: usize,
    pub bytes: usize,
    /// The command's name.
    pub name: Py<PyString>,
}

impl Ticket {
    /// Counts a command as in flight, and reserves the slot for its reply.
    pub fn reserve(
        of: Bound<'_, Connection>,
        order: u8,
        count: usize,
        bytes: usize,
        name: Bound<'_, PyString>,
    ) -> Self {
        let mut connection = of.borrow_mut();
        connection.flight.begin(order, count, bytes);
        connection.last_command = Some(name.clone().unbind());
        let slot = connection.line.reserve();
        drop(connection);
        Ticket { connection: of.unbind(), slot, count, bytes, name: name.unbind() }
    }
}

#[pyclass(module = "riverbus._native")]
#[derive(Default)]
pub struct Tickets {
    tickets: Vec<Ticket>,
    #[pyo3(get)]
    pub count: usize,
    #[pyo3(get)]
    pub size: usize,
}

impl Tickets {
    pub fn push(&mut self, ticket: Ticket) {
        self.count += ticket.count;
        self.size += ticket.bytes;
        self.tickets.push(ticket);
    }

    pub fn len(&self) -> usize {
        self.tickets.len()
    }

    fn get(&self, at: usize) -> PyResult<&Ticket> {
        self.tickets.get(at).ok_or_else(|| PyIndexError::new_err(at))
    }
}

#[pymethods]
impl Tickets {
    #[new]
    fn new() -> Self {
        Tickets::default()
    }

    /// For blocking writes. These fill their slots themselves, so their tickets only say whose they are.
    #[staticmethod]
    fn of(py: Python<'_>, writes: Vec<PyRef<'_, ReadBase>>) -> Tickets {
        let mut tickets = Tickets::default();
        for write in writes {
            let (connection, name) = (write.session.clone_ref(py), write.name.clone_ref(py));
            let bytes = size_of(write.command.bind(py), 0);
            tickets.push(Ticket { connection, slot: write.slot, count: 1, bytes, name });
        }
        tickets
    }

    fn pick(&self, py: Python<'_>, positions: Vec<usize>) -> PyResult<Tickets> {
        let mut picked = Tickets::default();
        for at in positions {
            let one = self.get(at)?;
            picked.push(Ticket { connection: one.connection.clone_ref(py), name: one.name.clone_ref(py), ..*one });
        }
        Ok(picked)
    }

    fn connections(&self, py: Python<'_>) -> Vec<Py<Connection>> {
        self.tickets.iter().map(|ticket| ticket.connection.clone_ref(py)).collect()
    }

    fn ids(&self, py: Python<'_>) -> Vec<u64> {
        self.tickets.iter().map(|ticket| ticket.connection.borrow(py).id).collect()
    }

    #[getter]
    fn only_connection(&self, py: Python<'_>) -> Option<Py<Connection>> {
        let first = &self.tickets.first()?.connection;
        self.tickets.iter().all(|ticket| ticket.connection.is(first)).then(|| first.clone_ref(py))
    }

    fn has_changed_since(&self, py: Python<'_>, time: f64) -> bool {
        let mut connections = self.tickets.iter().map(|ticket| ticket.connection.borrow(py));
        connections.any(|connection| connection.is_closed || connection.rights_changed_at >= time)
    }

    /// A name may occur more than once.
    fn counts_by_name(&self, py: Python<'_>) -> Vec<(Py<PyString>, usize)> {
        let mut counts: Vec<(Py<PyString>, usize)> = Vec::new();
        for Ticket { name, count, .. } in &self.tickets {
            match counts.iter_mut().find(|(known, _)| known.is(name)) {
                Some((_, sum)) => *sum += count,
                None => counts.push((name.clone_ref(py), *count)),
            }
        }
        counts
    }

    fn count_published(&self, py: Python<'_>, messages: Vec<usize>) {
        for (ticket, count) in self.tickets.iter().zip(messages).filter(|(_, count)| *count > 0) {
            let mut connection = ticket.connection.borrow_mut(py);
            connection.published += count;
            connection.published_bytes += ticket.bytes;
        }
    }

    /// Unless `is_final`, the writes stay in flight until `confirm`. Returns how many commands it has answered.
    fn reply<'py>(&self, py: Python<'py>, replies: Vec<Bound<'py, PyAny>>, is_final: bool) -> PyResult<usize> {
        if replies.len() != self.tickets.len() {
            return Err(PyValueError::new_err("each ticket needs one reply"));
        }
        // Most replies of a batch are the same object, such as OK: the last reply, its encoder and its bytes.
        let mut last: Option<(&Bound<'py, PyAny>, Bound<'py, PyAny>, Bound<'py, PyBytes>)> = None;
        let mut answered = 0;
        for (ticket, reply) in self.tickets.iter().zip(&replies) {
            let this = ticket.connection.bind(py);
            let encoder = this.borrow().encoder.as_ref().map(|encoder| encoder.bind(py).clone());
            let Some(encoder) = encoder.filter(|_| !this.borrow().is_closed) else { continue };
            let data = match last.take().filter(|(known, by, _)| known.is(reply) && by.is(&encoder)) {
                Some((_, _, data)) => data,
                None => encoder.call_method1(intern!(py, "encode"), (reply,))?.cast_into()?,
            };
            let mut connection = this.borrow_mut();
            connection.check_open(ticket.slot)?;
            connection.line.fill(ticket.slot, data.clone().unbind(), data.as_bytes().len());
            connection.enqueue(this, Queue::Replied);
            match is_final {
                true => connection.flight.end(WRITE, ticket.count, ticket.bytes),
                false => connection.flight.commands -= ticket.count,
            }
            (last, answered) = (Some((reply, encoder, data)), answered + ticket.count);
        }
        self.notify(py).and(Ok(answered))
    }

    fn confirm(&self, py: Python<'_>) -> PyResult<()> {
        for ticket in &self.tickets {
            let mut connection = ticket.connection.borrow_mut(py);
            if !connection.is_closed {
                connection.flight.end(WRITE, 0, ticket.bytes);
            }
        }
        self.notify(py)
    }

    /// Reserves slots for `commands[start:end]`, up to the first one whose type is not in `names`, and returns how many.
    /// `names` has each type's name, or a function that returns it for the command.
    fn add_reads<'py>(
        &mut self,
        reader: &Bound<'py, Connection>,
        commands: &Bound<'py, PyList>,
        start: usize,
        end: usize,
        names: &Bound<'py, PyDict>,
    ) -> PyResult<usize> {
        for at in start..end {
            let command = commands.get_item(at)?;
            let Some(name) = names.get_item(command.get_type())? else { return Ok(at - start) };
            let name = if name.is_callable() { name.call1((&command,))? } else { name }.cast_into::<PyString>()?;
            self.push(Ticket::reserve(reader.clone(), READ, 1, size_of(command.cast()?, ITEM_BYTES), name));
        }
        Ok(end - start)
    }

    /// Returns the size of the encoded reply, or 0 if the connection's pipeline has to take the read over.
    fn answer_read(&self, at: usize, reply: &Bound<'_, PyAny>, bytes_max: usize) -> PyResult<usize> {
        let ticket = self.get(at)?;
        let connection = ticket.connection.bind(reply.py());
        let size = Connection::fill_if_short(connection, ticket.slot, reply, bytes_max)?;
        if size > 0 {
            connection.borrow_mut().flight.end(READ, 1, ticket.bytes);
        }
        Ok(size)
    }

    fn __getitem__(&self, py: Python<'_>, at: usize) -> PyResult<(Py<Connection>, u64, Py<PyString>, usize)> {
        self.get(at).map(|one| (one.connection.clone_ref(py), one.slot, one.name.clone_ref(py), one.bytes))
    }

    /// Calls `on_answered` of each connection that may have something waiting for these commands.
    fn notify(&self, py: Python<'_>) -> PyResult<()> {
        for same in self.tickets.chunk_by(|one, next| one.connection.is(&next.connection)) {
            let state = same[0].connection.borrow(py);
            let is_waiting = !state.is_closed && (!state.is_direct || state.is_lagging);
            drop(state);
            if is_waiting {
                same[0].connection.call_method0(py, intern!(py, "on_answered"))?;
            }
        }
        Ok(())
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        self.tickets.iter().try_for_each(|ticket| visit.call(&ticket.connection))
    }
}

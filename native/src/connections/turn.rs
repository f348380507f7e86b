//! The Python class `Connections`: all connections of a registry as one pipeline. A turn's input is sorted into
//! batches by one call, and its output is collected by another.

use std::collections::HashMap;

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyString, PyTuple, PyType};
use pyo3::{PyTraverseError, PyVisit, intern};

use super::backlog::Backlog;
use super::connection::{Connection, Joiner};
use super::flight::WRITE;
use super::in_transit::Clock;
use super::rotation::Rotation;
use super::tickets::{Ticket, Tickets};
use crate::sizes::size_of;

type Value<'py> = Bound<'py, PyAny>;
type List<'py> = Bound<'py, PyList>;

#[derive(Clone, Copy)]
pub enum Queue {
    /// These have replies, or a new state.
    Replied,
    /// These have messages. One publish may add any number.
    Receivers,
}

/// From limits.py.
#[derive(Clone, Copy, FromPyObject)]
pub struct Limits {
    #[pyo3(attribute("SESSION_READS_PENDING_MAX"))]
    pub reads: usize,
    #[pyo3(attribute("OUTBOX_HIGH_BYTES"))]
    pub reply_bytes: usize,
    #[pyo3(attribute("SESSION_INFLIGHT_COMMANDS_MAX"))]
    flight_commands: usize,
    #[pyo3(attribute("SESSION_INFLIGHT_BYTES_MAX"))]
    flight_bytes: usize,
    #[pyo3(attribute("BATCH_COMMANDS_MAX"))]
    batch_commands: usize,
    #[pyo3(attribute("PUBLISH_RUN_BYTES_MAX"))]
    batch_bytes: usize,
    #[pyo3(attribute("RECEIVERS_PER_TURN"))]
    written_connections: usize,
    #[pyo3(attribute("RECEIVERS_BYTES_PER_TURN"))]
    written_bytes: usize,
    #[pyo3(attribute("OUTBOX_LOW_BYTES"))]
    pub take_bytes: usize,
}

/// What a connection's input is charged to the turn's budget, beside 1 us for each write. A read costs as much again.
const INPUT_US: i64 = 5;

/// The `Facts` of a type of write that may be plain. Either is a value, or a function of the command.
struct WriteFacts {
    is_plain: Py<PyAny>,
    name: Py<PyAny>,
}

/// Which commands may join a batch. It never changes, so Python may run while it is in use.
#[derive(Default)]
struct Kinds {
    /// By the address of the type, which lives as long as the process.
    writes: HashMap<usize, WriteFacts>,
    reads: Vec<usize>,
    blocking_writes: Vec<usize>,
    publish: usize,
    publish_names: Option<Py<PyDict>>,
}

fn kind_of(command: &Value<'_>) -> usize {
    command.get_type_ptr().addr()
}

impl Kinds {
    fn is_plain(&self, command: &Value<'_>) -> PyResult<bool> {
        match self.writes.get(&kind_of(command)).map(|facts| facts.is_plain.bind(command.py())) {
            Some(test) if test.is_callable() => test.call1((command,))?.is_truthy(),
            found => Ok(found.is_some()),
        }
    }

    /// Pipelined publishes are one command, and count one by one.
    fn count_of(&self, command: &Bound<'_, PyTuple>) -> PyResult<usize> {
        match kind_of(command) == self.publish {
            true => command.get_item(2)?.len(),
            false => Ok(1),
        }
    }

    fn name_of<'py>(&self, command: &Bound<'py, PyTuple>) -> PyResult<Bound<'py, PyString>> {
        let (py, kind) = (command.py(), kind_of(command));
        let name = match (&self.publish_names, self.writes.get(&kind).map(|facts| facts.name.bind(py))) {
            (Some(names), _) if kind == self.publish => {
                names.bind(py).as_any().get_item((command.get_item(1)?, command.get_item(3)?))?
            }
            (_, Some(name)) if name.is_callable() => name.call1((command,))?,
            (_, name) => name.cloned().unwrap_or_else(|| py.None().into_bound(py)),
        };
        Ok(name.cast_into()?)
    }
}

#[pyclass(module = "riverbus._native")]
pub struct Connections {
    pub limits: Limits,
    pub queues: [Rotation<Py<Connection>>; 2],
    pub backlog: Backlog,
    pub clock: Clock,
    #[pyo3(get, set)]
    pub subscriber_bytes_max: usize,
    kinds: std::sync::Arc<Kinds>,
}

/// A turn's input. `writers` has the connection of each write, and `readers` that of each list of reads.
#[derive(IntoPyObject)]
struct Sorted<'py>(List<'py>, List<'py>, List<'py>, List<'py>, Bound<'py, PyDict>, i64);

impl Connections {
    fn settings(this: &Bound<'_, Self>) -> (Limits, std::sync::Arc<Kinds>) {
        let connections = this.borrow();
        (connections.limits, connections.kinds.clone())
    }
}

/// How many plain writes, and how many reads, may start without Python's word.
fn room_of(connection: &Connection, limits: &Limits) -> (usize, usize) {
    let flight = &connection.flight;
    let is_full = flight.commands >= limits.flight_commands || flight.bytes >= limits.flight_bytes;
    let is_congested = connection.is_held_back || connection.line.reply_bytes() > limits.reply_bytes;
    if !connection.is_direct || connection.is_alone || is_full || is_congested {
        return (0, 0);
    }
    let may_read = flight.writes == 0 && !connection.is_blocked;
    let writes = if flight.reads == 0 { limits.batch_commands } else { 0 };
    (writes, if may_read { limits.reads.saturating_sub(flight.reads) } else { 0 })
}

#[pymethods]
impl Connections {
    #[new]
    fn new(limits: Limits) -> Self {
        let (queues, backlog, clock, kinds) = Default::default();
        Connections { limits, queues, backlog, clock, subscriber_bytes_max: 0, kinds }
    }

    fn set_kinds(
        &mut self,
        writes: Vec<(Bound<'_, PyType>, Py<PyAny>, Py<PyAny>)>,
        reads: Vec<Bound<'_, PyType>>,
        blocking_writes: Vec<Bound<'_, PyType>>,
        publish: Bound<'_, PyType>,
        publish_names: Py<PyDict>,
    ) {
        let address = |kind: &Bound<'_, PyType>| kind.as_ptr().addr();
        let writes = writes.into_iter().map(|(kind, is_plain, name)| (address(&kind), WriteFacts { is_plain, name }));
        let (writes, reads) = (writes.collect(), reads.iter().map(address).collect());
        let (blocking_writes, publish) = (blocking_writes.iter().map(address).collect(), address(&publish));
        self.kinds = Kinds { writes, reads, blocking_writes, publish, publish_names: Some(publish_names) }.into();
    }

    // --- input

    fn sort<'py>(
        this: &Bound<'py, Self>,
        connections: &List<'py>,
        inputs: &List<'py>,
        now: f64,
        mut budget_us: i64,
    ) -> PyResult<Sorted<'py>> {
        let (py, (limits, kinds)) = (this.py(), Self::settings(this));
        let ([writers, writes, readers, reads], rest) = ([(); 4].map(|()| PyList::empty(py)), PyDict::new(py));
        for (connection, commands) in connections.iter().zip(inputs) {
            let (connection, commands) = (connection.cast_into::<Connection>()?, commands.cast_into::<PyList>()?);
            let (write_room, read_room) = if budget_us > 0 { room_of(&connection.borrow(), &limits) } else { (0, 0) };
            let mut taken = 0;
            for command in commands.iter().take(write_room) {
                if !kinds.is_plain(&command)? {
                    break;
                }
                budget_us -= kinds.count_of(command.cast()?)? as i64;
                writers.append(&connection).and(writes.append(command))?;
                taken += 1;
            }
            let next = (taken < write_room.min(commands.len())).then(|| commands.get_item(taken)).transpose()?;
            let (others, room) = match next.is_some_and(|next| kinds.blocking_writes.contains(&kind_of(&next))) {
                true => (&kinds.blocking_writes, 1),
                false => (&kinds.reads, if taken == 0 { read_room } else { 0 }),
            };
            let count = commands.iter().skip(taken).take(room).take_while(|it| others.contains(&kind_of(it))).count();
            if count > 0 {
                budget_us -= INPUT_US * count as i64;
                readers.append(&connection).and(reads.append(commands.get_slice(taken, taken + count)))?;
                taken += count;
            }
            if taken > 0 {
                budget_us -= INPUT_US;
                connection.borrow_mut().active_at = now;
            }
            if taken < commands.len() {
                rest.set_item(connection, commands.get_slice(taken, commands.len()))?;
            }
        }
        Ok(Sorted(writers, writes, readers, reads, rest, budget_us))
    }

    /// `first` and the commands from `behind[at]` on, as far as they are plain writes that fit into one batch.
    fn plain_writes<'py>(
        this: &Bound<'py, Self>,
        first: Value<'py>,
        behind: &Value<'py>,
        at: usize,
    ) -> PyResult<List<'py>> {
        let ((limits, kinds), found) = (Self::settings(this), PyList::empty(this.py()));
        let (mut count, mut bytes) = (0, 0);
        for command in [Ok(first)].into_iter().chain((at..behind.len()?).map(|at| behind.get_item(at))) {
            let command = command?.cast_into::<PyTuple>()?;
            if count >= limits.batch_commands || !kinds.is_plain(&command)? {
                break;
            }
            bytes += size_of(&command, 0);
            if bytes > limits.batch_bytes && count > 0 {
                break;
            }
            count += kinds.count_of(&command)?;
            found.append(command)?;
        }
        Ok(found)
    }

    /// Gives each plain write a slot in its connection's line. Returns them in batches of a bounded size.
    fn reserve<'py>(
        this: &Bound<'py, Self>,
        writers: &List<'py>,
        writes: &List<'py>,
    ) -> PyResult<Vec<(List<'py>, Tickets)>> {
        let (limits, kinds) = Self::settings(this);
        let (mut batches, mut batch) = (Vec::new(), Tickets::default());
        for (at, (writer, command)) in writers.iter().zip(writes).enumerate() {
            let (writer, command) = (writer.cast_into::<Connection>()?, command.cast_into::<PyTuple>()?);
            let (count, bytes, name) = (kinds.count_of(&command)?, size_of(&command, 0), kinds.name_of(&command)?);
            if batch.count >= limits.batch_commands || (batch.count > 0 && batch.size + bytes > limits.batch_bytes) {
                batches.push((writes.get_slice(at - batch.len(), at), std::mem::take(&mut batch)));
            }
            batch.push(Ticket::reserve(writer, WRITE, count, bytes, name));
        }
        if batch.count > 0 {
            batches.push((writes.get_slice(writes.len() - batch.len(), writes.len()), batch));
        }
        Ok(batches)
    }

    // --- output

    #[getter]
    fn backlog_bytes(&self) -> usize {
        self.backlog.bytes()
    }

    #[setter]
    fn set_time(&self, time: f64) {
        self.clock.set(time);
    }

    #[getter]
    fn replied(&self) -> usize {
        self.queues[Queue::Replied as usize].len()
    }

    #[getter]
    fn receivers(&self) -> usize {
        self.queues[Queue::Receivers as usize].len()
    }

    /// Takes the output of the first connections of a queue. Returns their `Output`s, a piece for each, the size of all
    /// pieces, and the connections that are closing.
    fn take_output<'py>(
        this: &Bound<'py, Self>,
        of_receivers: bool,
    ) -> PyResult<(List<'py>, List<'py>, usize, List<'py>)> {
        let (py, limits) = (this.py(), this.borrow().limits);
        let queue = if of_receivers { Queue::Receivers } else { Queue::Replied } as usize;
        let ([outputs, pieces, closing], mut size) = ([(); 3].map(|()| PyList::empty(py)), 0);
        let mut joiner = Joiner::default();
        // A connection with more output joins the queue again, but its socket must be written before the next take.
        this.borrow_mut().queues[queue].admit();
        for _ in 0..limits.written_connections {
            let next = this.borrow_mut().queues[queue].pop();
            let Some(next) = next.map(|next| next.into_bound(py)) else { break };
            let state = next.borrow();
            let (is_closed, is_watched) =
                (state.is_closed, state.is_blocked || state.wants_room || state.watches_output);
            drop(state);
            let piece = match (is_closed, is_watched) {
                (true, _) => continue,
                (_, true) => next.call_method0(intern!(py, "take_output"))?.cast_into()?,
                (_, false) => Connection::take_with(&next, &mut joiner)?,
            };
            let state = next.borrow();
            if !piece.as_bytes().is_empty() {
                size += piece.as_bytes().len();
                outputs.append(state.output.as_ref()).and(pieces.append(piece))?;
            }
            if state.is_closing {
                closing.append(&next)?;
            }
            if size > limits.written_bytes {
                break;
            }
        }
        Ok((outputs, pieces, size, closing))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        self.queues.iter().flat_map(Rotation::iter).try_for_each(|connection| visit.call(connection))
    }

    fn __clear__(&mut self) {
        self.queues = Default::default();
    }
}

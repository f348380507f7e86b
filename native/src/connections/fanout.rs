//! The Python class `FanoutBase`: finds who receives each run of messages, and appends its bytes to their output.
//!
//! Runs arrive in log order. Consecutive runs of one channel and kind are joined. The last ones are held back until
//! another channel's arrive, or until `spill`. So the order between channels is kept, and a subscriber gets one piece
//! for each channel in a row. Bytes are made once for each joined run, protocol, space and pattern. A long
//! run is encoded as several pieces, so that a slow subscriber's socket can be given one small piece at a time.
//!
//! The subclass (core/delivery/fanout.py) matches patterns, and decides about subscribers that lag.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};
use pyo3::{PyTraverseError, PyVisit, intern};

use super::connection::Connection;
use super::split_dict::SplitDict;
use super::subscribers::Subscribers;
use super::turn::Queue;
use crate::runs::{KIND_XADD, Runs};
use crate::usage::MessageCounts;
use crate::values::add_to;
use crate::values::{Id, message_id};

const KIND_PUBLISH: u8 = 0;
/// A piece of output ends after so many messages, or once it has so many bytes of payloads.
const PIECE_MESSAGES: usize = 256;
const PIECE_BYTES: usize = 64 << 10;

type Value<'py> = Bound<'py, PyAny>;
/// Payloads with consecutive ids, and the first of those.
type Span = (Id, Py<PyList>);
/// A connection, and the pieces that Python has to decide about, each with its number of messages.
type Undelivered<'py> = (Bound<'py, Connection>, Vec<(Bound<'py, PyBytes>, u32)>);

struct Joined {
    channel: Py<PyBytes>,
    kind: u8,
    /// In the order of delivery.
    audience: Vec<Py<Subscribers>>,
    spans: Vec<Span>,
}

#[pyclass(subclass, module = "riverbus._native")]
pub struct FanoutBase {
    /// `Subscribers` by name: of the spaces channel, shard, bus and pattern.
    #[pyo3(get)]
    tables: [Py<SplitDict>; 4],
    held: Option<Joined>,

    // connections.pyi says what these mean.
    #[pyo3(get, set)]
    counters: Option<Py<PyAny>>,
    #[pyo3(get, set)]
    usage: Option<Py<MessageCounts>>,
    #[pyo3(set)]
    remote_counts: [Vec<Py<SplitDict>>; 2],
    #[pyo3(set)]
    counts_patterns: bool,
    #[pyo3(set)]
    receivers_min: usize,
    #[pyo3(get, set)]
    pattern_room: isize,
    #[pyo3(get, set)]
    matched: usize,
    #[pyo3(get, set)]
    first_out: Option<Py<PyAny>>,
}

const BUS: usize = 2;
const PATTERNS: usize = 3;

/// Joins spans where `is_next` says so. It gets the id behind the earlier span, and the first id of the later one.
fn joined(py: Python<'_>, spans: &[Span], is_next: impl Fn(Id, Id) -> bool) -> PyResult<Vec<Span>> {
    let mut found: Vec<Span> = Vec::new();
    for (first, payloads) in spans.iter().map(|(first, payloads)| (*first, payloads.bind(py))) {
        match found.last().map(|((ms, seq), earlier)| ((*ms, *seq), earlier.bind(py))) {
            Some(((ms, seq), earlier)) if is_next((ms, seq.wrapping_add(earlier.len() as u64)), first) => {
                earlier.as_sequence().in_place_concat(payloads.as_sequence())?;
            }
            _ if spans.len() == 1 => found.push((first, payloads.clone().unbind())),
            _ => found.push((first, payloads.get_slice(0, payloads.len()).unbind())),
        }
    }
    Ok(found)
}

/// Splits a span into the parts that are encoded as one piece each.
fn parts_of<'py>(py: Python<'py>, ((ms, seq), payloads): &Span) -> PyResult<Vec<(Value<'py>, Bound<'py, PyList>)>> {
    let (payloads, mut parts) = (payloads.bind(py), Vec::new());
    let (mut start, mut size) = (0, 0);
    for (end, payload) in (1..).zip(payloads) {
        size += payload.cast::<PyBytes>().map_or(0, |payload| payload.as_bytes().len());
        if end == payloads.len() || end - start == PIECE_MESSAGES || size >= PIECE_BYTES {
            let is_ephemeral = (*ms, *seq) == (0, 0);
            let first = message_id(py, (*ms, if is_ephemeral { 0 } else { seq.wrapping_add(start as u64) }))?;
            let is_whole = end - start == payloads.len();
            parts.push((first, if is_whole { payloads.clone() } else { payloads.get_slice(start, end) }));
            (start, size) = (end, 0);
        }
    }
    Ok(parts)
}

/// One delivery of a joined run to the subscribers of one channel or pattern.
struct Delivery<'a, 'py> {
    fanout: &'a Bound<'py, FanoutBase>,
    run: &'a Joined,
    subscribers: &'a Bound<'py, Subscribers>,
    /// No history has the messages.
    is_ephemeral: bool,
}

impl<'py> Delivery<'_, 'py> {
    /// Returns how many messages it has given to subscribers.
    fn make(&self) -> PyResult<usize> {
        let (py, state) = (self.fanout.py(), self.subscribers.borrow());
        let (is_bus, is_pattern) = (state.is_bus, state.pattern.is_some());
        let key = (&state.space, &self.run.channel, state.pattern.as_ref()).into_pyobject(py)?;
        drop(state);
        let spans = joined(py, &self.run.spans, |end, first| !is_bus || end == first)?;
        if is_pattern {
            let mut fanout = self.fanout.borrow_mut();
            fanout.matched += usize::from(!self.is_ephemeral);
            if fanout.pattern_room <= 0 {
                drop(fanout);
                let arguments = (self.subscribers, key, message_id(py, spans[0].0)?, self.is_ephemeral);
                return self.fanout.call_method1(intern!(py, "skip"), arguments).and(Ok(0));
            }
        }
        let mut delivered = 0;
        for span in &spans {
            let (count, last) =
                (span.1.bind(py).len(), if is_bus { span } else { self.run.spans.last().unwrap_or(span) });
            delivered += count * self.subscribers.borrow().count;
            let lagging = self.append(&key, span, is_pattern)?;
            if !lagging.is_empty() {
                let ((ms, seq), payloads) = last;
                let last = message_id(py, (*ms, seq.wrapping_add(payloads.bind(py).len() as u64).wrapping_sub(1)))?;
                let arguments = (lagging, &key, message_id(py, span.0)?, last, count, self.is_ephemeral);
                self.fanout.call_method1(intern!(py, "settle"), arguments)?;
            }
        }
        Ok(delivered)
    }

    /// Returns the connections that lag or whose backlog is full, each with the pieces that it would have got.
    fn append(&self, key: &Bound<'py, PyTuple>, span: &Span, is_pattern: bool) -> PyResult<Vec<Undelivered<'py>>> {
        let (py, mut lagging) = (key.py(), Vec::new());
        let (space, pattern, parts) = (key.get_item(0)?, key.get_item(2)?, parts_of(py, span)?);
        for group in &self.subscribers.borrow().groups {
            let encode = |(first, payloads): &(Value<'py>, Bound<'py, PyList>)| {
                let arguments = (&space, &self.run.channel, &pattern, first, payloads);
                let piece = group.encoder.bind(py).call_method1(intern!(py, "deliver"), arguments)?;
                Ok((piece.cast_into::<PyBytes>()?, payloads.len() as u32))
            };
            let pieces = parts.iter().map(encode).collect::<PyResult<Vec<_>>>()?;
            if is_pattern {
                let size: usize = pieces.iter().map(|(piece, _)| piece.as_bytes().len()).sum();
                self.fanout.borrow_mut().pattern_room -= size as isize;
            }
            for (member, _) in group.members.bind(py) {
                let member = member.cast_into::<Connection>()?;
                let mut connection = member.borrow_mut();
                match (connection.is_closed, connection.is_lagging || connection.is_backlog_full(py)) {
                    (true, _) => {}
                    (_, true) => lagging.push((member.clone(), pieces.clone())),
                    (_, false) => pieces.iter().for_each(|(piece, messages)| connection.add_messages(piece, *messages)),
                }
                if !connection.is_blocked {
                    connection.enqueue(&member, Queue::Receivers);
                }
            }
        }
        Ok(lagging)
    }
}

impl FanoutBase {
    fn find(&self, table: usize, name: &Bound<'_, PyBytes>) -> PyResult<Option<Py<Subscribers>>> {
        let found = self.tables[table].borrow(name.py()).find(name)?;
        found.map(|found| Ok(found.cast_into()?.unbind())).transpose()
    }

    /// `kind` is PUBLISH or SPUBLISH, which are also the numbers of their tables.
    fn audience(this: &Bound<'_, Self>, channel: &Bound<'_, PyBytes>, kind: u8) -> PyResult<Vec<Py<Subscribers>>> {
        let py = this.py();
        let mut found = Vec::from_iter(this.borrow().find(kind.into(), channel)?);
        if kind == KIND_PUBLISH && !this.borrow().tables[PATTERNS].borrow(py).is_empty() {
            found.extend(this.call_method1(intern!(py, "matching"), (channel,))?.extract::<Vec<Py<Subscribers>>>()?);
        }
        found.extend(this.borrow().find(BUS, channel)?);
        Ok(found)
    }

    /// Adds a run to the one that is held back, or takes its place. The one before then goes to `due`.
    fn add<'py>(
        this: &Bound<'py, Self>,
        (channel, kind, first): (&Bound<'py, PyBytes>, u8, Id),
        payloads: impl FnOnce() -> PyResult<Bound<'py, PyList>>,
        due: &mut Vec<Joined>,
    ) -> PyResult<()> {
        let py = this.py();
        let is_same = |held: &Joined| held.kind == kind && held.channel.as_bytes(py) == channel.as_bytes();
        if kind >= KIND_XADD {
            return Ok(());
        }
        if !this.borrow().held.as_ref().is_some_and(is_same) {
            let audience = Self::audience(this, channel, kind)?;
            if audience.is_empty() {
                return Ok(());
            }
            if this.borrow().first_out.is_none() {
                let out = (channel, message_id(py, first)?).into_pyobject(py)?;
                this.borrow_mut().first_out = Some(out.into_any().unbind());
            }
            let run = Joined { channel: channel.clone().unbind(), kind, audience, spans: Vec::new() };
            due.extend(this.borrow_mut().held.replace(run));
        }
        let span = (first, payloads()?.unbind());
        this.borrow_mut().held.as_mut().into_iter().zip([span]).for_each(|(held, span)| held.spans.push(span));
        Ok(())
    }

    fn deliver(this: &Bound<'_, Self>, runs: &[Joined], is_ephemeral: bool) -> PyResult<()> {
        let (py, mut delivered) = (this.py(), 0);
        for run in runs {
            let mut of_run = 0;
            for subscribers in &run.audience {
                of_run += Delivery { fanout: this, run, subscribers: subscribers.bind(py), is_ephemeral }.make()?;
            }
            if let Some(usage) = &this.borrow().usage {
                usage.borrow_mut(py).add_delivered(run.channel.as_bytes(py), of_run as i64);
            }
            delivered += of_run;
        }
        match delivered {
            0 => Ok(()),
            _ => add_to(&this.getattr(intern!(py, "counters"))?, intern!(py, "delivered_messages"), delivered),
        }
    }
}

#[pymethods]
impl FanoutBase {
    /// The arguments are those of the subclass.
    #[new]
    #[pyo3(signature = (*arguments))]
    fn new(arguments: &Bound<'_, PyTuple>) -> PyResult<Self> {
        let table = || Py::new(arguments.py(), SplitDict::new(arguments.py()));
        Ok(FanoutBase {
            tables: [table()?, table()?, table()?, table()?],
            held: None,
            counters: None,
            usage: None,
            remote_counts: Default::default(),
            counts_patterns: false,
            receivers_min: 0,
            pattern_room: 0,
            matched: 0,
            first_out: None,
        })
    }

    fn deliver_runs(this: &Bound<'_, Self>, runs: &Runs) -> PyResult<()> {
        let (py, mut due) = (this.py(), Vec::new());
        for each in &runs.0 {
            let run = (each.run.channel.bind(py), each.run.kind, each.first);
            Self::add(this, run, || each.run.payloads(py), &mut due)?;
        }
        Self::deliver(this, &due, false)
    }

    #[allow(clippy::type_complexity)]
    fn deliver_listed<'py>(
        this: &Bound<'py, Self>,
        runs: Vec<(Bound<'py, PyBytes>, u8, Id, Bound<'py, PyList>)>,
    ) -> PyResult<()> {
        let mut due = Vec::new();
        for (channel, kind, first, payloads) in runs {
            Self::add(this, (&channel, kind, first), || Ok(payloads), &mut due)?;
        }
        Self::deliver(this, &due, false)
    }

    /// Each message has the id 0-0. Events are not for the space "bus".
    fn deliver_ephemeral<'py>(
        this: &Bound<'py, Self>,
        channel: Bound<'py, PyBytes>,
        kind: u8,
        payloads: Value<'py>,
        is_event: bool,
    ) -> PyResult<()> {
        let py = this.py();
        let mut audience = if kind < KIND_XADD { Self::audience(this, &channel, kind)? } else { Vec::new() };
        audience.retain(|subscribers| !(is_event && subscribers.borrow(py).is_bus));
        let Some(last) = audience.last() else { return Ok(()) };
        let (has_ids, payloads) = (last.borrow(py).is_bus, payloads.extract::<Vec<Value<'py>>>()?);
        let spans = payloads.chunks(if has_ids { 1 } else { usize::MAX });
        let spans = spans.map(|some| Ok(((0, 0), PyList::new(py, some)?.unbind()))).collect::<PyResult<Vec<_>>>()?;
        let runs =
            Vec::from_iter((!spans.is_empty()).then(|| Joined { channel: channel.unbind(), kind, audience, spans }));
        Self::deliver(this, &runs, true)
    }

    fn spill(this: &Bound<'_, Self>) -> PyResult<()> {
        let held = this.borrow_mut().held.take();
        Self::deliver(this, held.as_slice(), false)
    }

    #[getter]
    fn holds_run(&self) -> bool {
        self.held.is_some()
    }

    fn receivers(this: &Bound<'_, Self>, channel: &Bound<'_, PyBytes>, kind: u8) -> PyResult<usize> {
        if kind >= KIND_XADD {
            return Ok(0);
        }
        let (py, fanout, mut count) = (this.py(), this.borrow(), 0);
        for subscribers in [fanout.find(kind.into(), channel)?, fanout.find(BUS, channel)?].into_iter().flatten() {
            count += subscribers.borrow(py).count + subscribers.borrow(py).fed;
        }
        for counts in &fanout.remote_counts[usize::from(kind)] {
            count += counts.borrow(py).find(channel)?.map_or(Ok(0), |more| more.extract())?;
        }
        let (counts_patterns, least) = (fanout.counts_patterns, fanout.receivers_min);
        drop(fanout);
        if counts_patterns && kind == KIND_PUBLISH {
            count += this.call_method1(intern!(py, "pattern_receivers"), (channel,))?.extract::<usize>()?;
        }
        Ok(count.max(least))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        self.tables.iter().chain(self.remote_counts.iter().flatten()).try_for_each(|table| visit.call(table))?;
        self.held.iter().flat_map(|held| &held.audience).try_for_each(|subscribers| visit.call(subscribers))?;
        visit.call(&self.counters)
    }

    fn __clear__(&mut self) {
        (self.held, self.counters, self.remote_counts) = (None, None, Default::default());
    }
}

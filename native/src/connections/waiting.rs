//! The Python class `WaitQueues`: who waits for a change of which key, in order of arrival, and until when.
//!
//! A change only marks its key. Python takes the marked keys, and decides what each waiter gets.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use pyo3::{PyTraverseError, PyVisit};

use crate::runs::Runs;

struct Waiter {
    object: Py<PyAny>,
    keys: Vec<Py<PyBytes>>,
    deadline: Option<u64>,
}

struct KeyQueue {
    key: Py<PyBytes>,
    positions: BTreeSet<u64>,
    /// The messages that have come since it was marked. None: it is not marked.
    arrived: Option<u64>,
}

#[pyclass(module = "riverbus._native")]
#[derive(Default)]
pub struct WaitQueues {
    /// By position. Positions count up, so they give the order of arrival.
    waiters: BTreeMap<u64, Waiter>,
    last_position: u64,
    queues: HashMap<Box<[u8]>, KeyQueue>,
    /// A key stays here if its last waiter leaves.
    marked: VecDeque<Py<PyBytes>>,
    /// Each with its position. The bits of floats above 0 have the order of their values.
    deadlines: BTreeSet<(u64, u64)>,
}

impl WaitQueues {
    fn objects(&self, py: Python<'_>, queue: &KeyQueue) -> Vec<Py<PyAny>> {
        let waiters = queue.positions.iter().filter_map(|position| self.waiters.get(position));
        waiters.map(|waiter| waiter.object.clone_ref(py)).collect()
    }
}

#[pymethods]
impl WaitQueues {
    #[new]
    fn new() -> Self {
        WaitQueues::default()
    }

    fn next_position(&mut self) -> u64 {
        self.last_position += 1;
        self.last_position
    }

    fn add(&mut self, py: Python<'_>, object: Py<PyAny>, keys: Vec<Py<PyBytes>>, deadline: f64, position: u64) -> u64 {
        let position = if position == 0 { self.next_position() } else { position };
        let deadline = deadline.is_finite().then(|| deadline.max(0.0).to_bits());
        for key in &keys {
            let new = || KeyQueue { key: key.clone_ref(py), positions: BTreeSet::new(), arrived: None };
            self.queues.entry(key.as_bytes(py).into()).or_insert_with(new).positions.insert(position);
        }
        self.deadlines.extend(deadline.map(|deadline| (deadline, position)));
        self.waiters.insert(position, Waiter { object, keys, deadline });
        position
    }

    /// Returns the waiter, so that it is not freed while the queues are borrowed.
    fn remove(&mut self, py: Python<'_>, position: u64) -> Option<Py<PyAny>> {
        let Waiter { object, keys, deadline } = self.waiters.remove(&position)?;
        for key in keys.iter().map(|key| key.as_bytes(py)) {
            if self
                .queues
                .get_mut(key)
                .is_some_and(|queue| queue.positions.remove(&position) && queue.positions.is_empty())
            {
                self.queues.remove(key);
            }
        }
        if let Some(deadline) = deadline {
            self.deadlines.remove(&(deadline, position));
        }
        if self.queues.capacity() > 64 + 8 * self.queues.len() {
            self.queues.shrink_to(2 * self.queues.len());
        }
        Some(object)
    }

    /// Returns whether any key is marked.
    fn mark(&mut self, py: Python<'_>, key: &[u8], messages: u64) -> bool {
        if let Some(queue) = self.queues.get_mut(key) {
            if queue.arrived.is_none() {
                self.marked.push_back(queue.key.clone_ref(py));
            }
            queue.arrived = Some(queue.arrived.unwrap_or(0).saturating_add(messages));
        }
        !self.marked.is_empty()
    }

    fn mark_runs(&mut self, py: Python<'_>, runs: &Runs) -> bool {
        for each in runs.0.iter().take(if self.queues.is_empty() { 0 } else { usize::MAX }) {
            self.mark(py, each.run.channel.as_bytes(py), each.run.count.into());
        }
        !self.marked.is_empty()
    }

    fn is_marked(&self, key: &[u8]) -> bool {
        self.queues.get(key).is_some_and(|queue| queue.arrived.is_some())
    }

    /// For the key that was marked first: the number of its new messages, the key, and its waiters.
    fn take_marked(&mut self, py: Python<'_>) -> Option<(u64, Py<PyBytes>, Vec<Py<PyAny>>)> {
        loop {
            let key = self.marked.pop_front()?;
            if let Some(arrived) = self.queues.get_mut(key.as_bytes(py)).and_then(|queue| queue.arrived.take()) {
                let waiters = self.waiters_of(py, key.as_bytes(py));
                return Some((arrived, key, waiters));
            }
        }
    }

    fn waiters_of(&self, py: Python<'_>, key: &[u8]) -> Vec<Py<PyAny>> {
        self.queues.get(key).map(|queue| self.objects(py, queue)).unwrap_or_default()
    }

    fn waiters(&self, py: Python<'_>) -> Vec<Py<PyAny>> {
        self.waiters.values().map(|waiter| waiter.object.clone_ref(py)).collect()
    }

    #[getter]
    fn waiter_count(&self) -> usize {
        self.waiters.len()
    }

    #[getter]
    fn next_deadline(&self) -> f64 {
        self.deadlines.first().map_or(f64::INFINITY, |(deadline, _)| f64::from_bits(*deadline))
    }

    /// A waiter whose deadline has come. It stays in its queues, without a deadline.
    fn take_late(&mut self, py: Python<'_>, now: f64) -> Option<Py<PyAny>> {
        let (_, position) = (self.next_deadline() <= now).then(|| self.deadlines.pop_first())??;
        self.waiters.get(&position).map(|waiter| waiter.object.clone_ref(py))
    }

    fn __contains__(&self, key: &[u8]) -> bool {
        self.queues.contains_key(key)
    }

    /// The number of keys.
    fn __len__(&self) -> usize {
        self.queues.len()
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        self.waiters.values().try_for_each(|waiter| visit.call(&waiter.object))
    }

    fn __clear__(&mut self) {
        *self = WaitQueues::default();
    }
}

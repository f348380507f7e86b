//! The Python class `Groups`: all Raft groups of a node, driven together.
//!
//! An input *touches* the groups for which it leaves something ready, and `take` goes through those alone, in the order
//! of their numbers. Most ready states have only entries for the log and messages for peers. They are dealt with here.
//! Python sees one if it has *news*: committed entries, a snapshot, reads, or another role, term or leader.

use std::collections::BTreeSet;

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyIterator, PyList, PyType};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use crate::errors::{Error, Result};
use crate::raft::Raft;
use crate::raft::node::Node;
use crate::raft::ready::{Parts, Ready, encode};
use crate::raft::validate::decode;
use crate::values::named_tuple;

/// More messages than these wait only for a slow disk.
const MESSAGES_MANY: usize = 8;

struct Group {
    raft: Py<Raft>,
    /// Role, term and leader, as Python knows them.
    reported: (StateRole, u64, u64),
    /// The log's last batch with anything of this group.
    awaited: u64,
}

#[pyclass(module = "riverbus._native")]
#[derive(Default)]
pub struct Groups {
    groups: Vec<Group>,
    touched: BTreeSet<usize>,
    /// Groups with something that is not on disk yet.
    unsynced: BTreeSet<usize>,
    outgoing: Vec<(usize, Message)>,
}

fn message_class(py: Python<'_>) -> PyResult<&Bound<'_, PyType>> {
    static CLASS: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    CLASS.import(py, "riverbus.messages.peer", "RaftMessage")
}

/// A snapshot has to be fetched first, and a node that recovers takes no part in elections.
fn is_handed_out(message: &Message) -> bool {
    use MessageType::{MsgRequestPreVote, MsgRequestVote, MsgSnapshot, MsgTimeoutNow};
    matches!(message.msg_type, MsgSnapshot | MsgRequestVote | MsgRequestPreVote | MsgTimeoutNow)
}

/// Keeps only the last answer to a heartbeat for each peer. A leader that does not know yet what this node has sends
/// entries again with every such answer. After a disk had hung for half a minute, that was a hundred times too much.
fn drop_old_heartbeats(messages: &mut Vec<Message>) {
    let mut answered = BTreeSet::new();
    messages.reverse();
    messages.retain(|message| message.msg_type != MessageType::MsgHeartbeatResponse || answered.insert(message.to));
    messages.reverse();
}

impl Groups {
    fn group(&self, number: usize) -> Result<&Group> {
        self.groups.get(number).ok_or_else(|| Error::Value(format!("there is no group {number}")))
    }

    /// Gives a group an input.
    fn give<T>(&mut self, number: usize, input: impl FnOnce(&mut Node) -> Result<T>) -> Result<T> {
        let (result, has_ready) = self.groups[number].raft.get().call(|node| Ok((input(node)?, node.has_ready())))?;
        if has_ready {
            self.touched.insert(number);
        }
        Ok(result)
    }

    /// Takes a group's ready states, up to the first one with news.
    fn news_of(&mut self, number: usize) -> Result<Option<Parts>> {
        let group = &mut self.groups[number];
        group.raft.get().call(|node| {
            while let Some(mut parts) = node.ready()? {
                if let Some(batch) = parts.batch {
                    group.awaited = batch;
                    self.unsynced.insert(number);
                }
                self.outgoing.extend(parts.send_now.drain(..).map(|message| (number, message)));
                let now = (parts.role, parts.term, parts.leader);
                let is_same = std::mem::replace(&mut group.reported, now) == now;
                if !(is_same && parts.committed.is_empty() && parts.read_states.is_empty() && parts.snapshot.is_empty())
                {
                    return Ok(Some(parts));
                }
            }
            Ok(None)
        })
    }
}

#[pymethods]
impl Groups {
    #[new]
    fn new(rafts: Vec<Py<Raft>>) -> Groups {
        let groups = rafts.into_iter().map(|raft| Group { raft, reported: (StateRole::Follower, 0, 0), awaited: 0 });
        Groups { groups: groups.collect(), ..Groups::default() }
    }

    fn step<'py>(&mut self, peer: u64, messages: Bound<'py, PyIterator>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let class = message_class(messages.py())?;
        for each in messages {
            let each = each?;
            if !each.is_exact_instance(class) {
                return Ok(Some(each));
            }
            let (number, data): (usize, Bound<PyBytes>) = each.extract()?;
            if number >= self.groups.len() {
                return Err(Error::BadMessage(format!("there is no shard {number}")).into());
            }
            let message = decode(data.as_bytes())?;
            if is_handed_out(&message) {
                return Ok(Some(each));
            }
            self.give(number, |node| node.step(message, peer))?;
        }
        Ok(None)
    }

    fn tick(&mut self, resting: BTreeSet<usize>) -> PyResult<()> {
        for number in 0..self.groups.len() {
            let input = if resting.contains(&number) { Node::rest } else { Node::tick };
            self.give(number, |node| {
                input(node);
                Ok(())
            })?;
        }
        Ok(())
    }

    fn persisted(&mut self, batch: u64) -> PyResult<Vec<(usize, u64)>> {
        let mut on_disk = Vec::new();
        for number in std::mem::take(&mut self.unsynced) {
            let (mut messages, index, is_synced) = self.give(number, |node| {
                Ok((node.persisted(batch)?, node.raw.raft.raft_log.persisted, node.is_synced()))
            })?;
            if messages.len() > MESSAGES_MANY {
                drop_old_heartbeats(&mut messages);
            }
            if !is_synced {
                self.unsynced.insert(number);
            }
            self.outgoing.extend(messages.into_iter().map(|message| (number, message)));
            on_disk.push((number, index));
        }
        Ok(on_disk)
    }

    fn touch(&mut self, group: usize) -> PyResult<()> {
        self.group(group)?;
        self.touched.insert(group);
        Ok(())
    }

    fn take<'py>(&mut self, py: Python<'py>) -> PyResult<Option<(Bound<'py, PyList>, Bound<'py, PyList>)>> {
        let news = PyList::empty(py);
        for number in std::mem::take(&mut self.touched) {
            if let Some(parts) = self.news_of(number)? {
                self.touched.insert(number); // what Python does about the news may leave more
                news.append((number, Ready::new(py, parts)?))?;
            }
        }
        if news.is_empty() && self.outgoing.is_empty() {
            return Ok(None);
        }
        Ok(Some((self.outgoing(py)?, news)))
    }

    fn outgoing<'py>(&mut self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let (outgoing, class) = (PyList::empty(py), message_class(py)?);
        for (number, message) in self.outgoing.drain(..) {
            outgoing.append((message.to, named_tuple(class, (number, encode(py, &message)?))?))?;
        }
        Ok(outgoing)
    }

    fn awaited_batch(&self, group: usize) -> PyResult<u64> {
        Ok(self.group(group)?.awaited)
    }

    fn in_batch(&self, batch: u64) -> PyResult<Vec<(usize, bool)>> {
        let numbers = self.unsynced.iter().copied().filter(|number| self.groups[*number].awaited == batch);
        let owed = |number: usize| self.groups[number].raft.get().call(|node| Ok((number, node.owes_heartbeat(batch))));
        Ok(numbers.map(owed).collect::<Result<_>>()?)
    }
}

//! The log's logic over either store: what is pending, handed over, durable; and recovery with verification.
//!
//! Order of durable steps: a Raft object queues (append, hard state, install, meta) -> `flush` gives the whole pending
//! batch a number and hands it over -> the store makes it durable, in order -> `completed` reports it. A change of
//! the commit index alone needs no flush of its own: it stays queued and travels with the next batch.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use raft::eraftpb::{ConfState, Entry, HardState};

use crate::errors::{Error, Result};
use crate::log::group::{CACHE_LOG_BYTES, Group, OnDamage, cache_share, cache_tail};
use crate::log::record::Index;
use crate::log::store::{Batch, Change, Store};
use crate::log::windows::Windows;

/// The pretended snapshot that all first replicas start from (as TiKV does): no empty newcomer looks like it.
pub const BOOTSTRAP_INDEX: u64 = 5;
pub const BOOTSTRAP_TERM: u64 = 5;
/// A full cache is cut by so much more than it must, so that not every entry makes it visit all groups.
const CACHE_STEP_BYTES: u64 = 256 << 10;
/// With more in the cache, somebody is behind.
const CACHE_USUAL_BYTES: u64 = 8 << 20;

pub struct LogCore {
    store: Box<dyn Store>,
    groups: BTreeMap<u64, Group>,
    index: Index,
    pending: BTreeMap<u64, Change>,
    must_sync: bool,
    completed: u64,
    /// The batches that are not known to be durable: each number with each group that it has.
    under_way: VecDeque<(u64, u64)>,
    /// What the groups have cached together.
    cached_bytes: u64,
    /// Set once and for ever: damage, a failed write, a crash of the simulator, the close.
    fault: Option<Error>,
    pub windows: Windows,
}

pub type SharedCore = Arc<Mutex<LogCore>>;

/// A panic while the lock was held is answered by poisoning above; the lock itself stays usable.
pub fn lock(core: &SharedCore) -> MutexGuard<'_, LogCore> {
    core.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl LogCore {
    /// Recovers all groups. If it fails, the store is as it was.
    pub fn recover(mut store: Box<dyn Store>, completed: u64, on_damage: OnDamage) -> Result<LogCore> {
        let mut index = Index::default();
        let mut damage = None;
        if let Some(bytes) = store.index() {
            match Index::decode(&bytes) {
                Some(decoded) => index = decoded,
                None => damage = Some("the index of groups does not decode".to_string()),
            }
        }
        if index.sequence < completed {
            damage.get_or_insert(format!(
                "batch {completed} was reported durable but the log ends with batch {}: its tail is lost or damaged",
                index.sequence
            ));
        }
        if let Some(group) = store.groups().into_iter().find(|group| !index.groups.contains_key(group)) {
            damage.get_or_insert(format!("group {group} is not in the index of groups"));
        }
        let mut groups = BTreeMap::new();
        let share = cache_tail(index.groups.len());
        for (group, sequence) in &index.groups {
            let state = match Group::recover(store.as_ref(), *group, *sequence, share, on_damage) {
                Ok(state) => state,
                Err(error) if on_damage == OnDamage::Fail => return Err(error),
                Err(error) => Group::damaged(damage_text(error)),
            };
            groups.insert(*group, state);
        }
        if let (true, Some(damage)) = (on_damage != OnDamage::FailWhenUsed, &damage) {
            return Err(Error::Damaged(damage.clone()));
        }
        store.accept()?;
        let completed = index.sequence;
        let fault = damage.map(Error::Damaged);
        let (pending, under_way, windows) = Default::default();
        let cached_bytes = groups.values().map(Group::cache_bytes).sum();
        Ok(LogCore {
            store,
            groups,
            index,
            pending,
            must_sync: false,
            completed,
            under_way,
            cached_bytes,
            fault,
            windows,
        })
    }

    pub fn check(&self) -> Result<()> {
        self.fault.clone().map_or(Ok(()), Err)
    }

    pub fn poison(&mut self, error: Error) {
        self.fault.get_or_insert(error);
    }

    pub fn store(&mut self) -> &mut dyn Store {
        self.store.as_mut()
    }

    /// The group's state; `Damaged` if recovery found it so.
    pub fn group(&mut self, group: u64) -> Result<&mut Group> {
        self.check()?;
        if group > u64::MAX - 2 {
            return Err(Error::Value(format!("group {group} is out of range")));
        }
        let state = self.groups.entry(group).or_default();
        match &state.damage {
            Some(damage) => Err(Error::Damaged(damage.clone())),
            None => Ok(state),
        }
    }

    pub fn groups(&self) -> Vec<u64> {
        self.groups
            .iter()
            .filter(|(_, state)| state.has_raft_state() || state.damage.is_some())
            .map(|(id, _)| *id)
            .collect()
    }

    pub fn append(&mut self, group: u64, entries: &[Entry]) -> Result<()> {
        self.change_cache(group, |state| state.append(entries))??;
        self.change(group, true).append(entries);
        self.evict();
        Ok(())
    }

    pub fn set_hard_state(&mut self, group: u64, hard_state: HardState, must_sync: bool) -> Result<()> {
        self.group(group)?.record.hard_state = hard_state;
        self.change(group, must_sync);
        Ok(())
    }

    pub fn set_conf_state(&mut self, group: u64, conf_state: ConfState, index: u64) -> Result<()> {
        let record = &mut self.group(group)?.record;
        record.conf_state = conf_state;
        record.conf_index = index;
        self.change(group, true);
        Ok(())
    }

    /// Queues the replacement of the whole log by a snapshot.
    pub fn install(&mut self, group: u64, index: u64, term: u64, conf_state: ConfState) -> Result<()> {
        self.change_cache(group, |state| state.reset(index, term))?;
        let state = self.group(group)?;
        state.record.conf_state = conf_state;
        state.record.conf_index = index;
        self.change(group, true).reset(index);
        Ok(())
    }

    /// Begins a log behind `index`, whose state every voter has.
    pub fn bootstrap(&mut self, group: u64, voters: Vec<u64>, index: u64, term: u64) -> Result<()> {
        if index == 0 || term == 0 {
            return Err(Error::Value(format!("a log can't begin at index {index} of term {term}")));
        }
        if self.group(group)?.has_raft_state() {
            return Err(Error::Raft(format!("group {group} exists already")));
        }
        let conf_state = ConfState { voters, ..ConfState::default() };
        self.install(group, index, term, conf_state)?;
        self.group(group)?.record.hard_state.term = term;
        Ok(())
    }

    pub fn put_meta(&mut self, group: u64, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        self.group(group)?.put_meta(key, value);
        self.change(group, true).metas.push((key.to_vec(), value.map(<[u8]>::to_vec)));
        Ok(())
    }

    pub fn compact(&mut self, group: u64, index: u64) -> Result<()> {
        if self.change_cache(group, |state| state.compact(index))?? {
            let change = self.change(group, true);
            change.compact = Some(change.compact.unwrap_or(0).max(index));
        }
        Ok(())
    }

    pub fn read(&mut self, group: u64, low: u64, high: u64, bytes_max: u64) -> Result<Vec<Entry>> {
        self.check()?;
        let state = self.groups.entry(group).or_default();
        let result = state.read(self.store.as_ref(), group, low, high, bytes_max);
        if let Err(error) = &result {
            self.poison(error.clone());
        }
        result
    }

    /// One entry. Damage of it leaves the others readable.
    pub fn entry(&mut self, group: u64, index: u64) -> Result<Entry> {
        let record = &self.group(group)?.record;
        let (first, last) = (record.truncated_index + 1, record.last_index);
        if !(first..=last).contains(&index) {
            return Err(Error::Value(format!("group {group} has entries {first} to {last}, not {index}")));
        }
        let mut entries = self.groups[&group].read(self.store.as_ref(), group, index, index + 1, 0)?;
        entries.pop().ok_or_else(|| Error::Damaged(format!("group {group}: entry {index} is missing")))
    }

    /// No peer will ask for the entries up to `replicated`.
    pub fn applied(&mut self, group: u64, index: u64, replicated: u64) -> Result<()> {
        let tail = cache_tail(self.groups.len());
        self.change_cache(group, |state| state.on_applied(index, replicated, tail))?;
        self.evict();
        Ok(())
    }

    /// Hands the pending batch over if it has to be durable; returns the last number handed over.
    pub fn flush(&mut self) -> Result<u64> {
        self.check()?;
        if !self.must_sync {
            return Ok(self.index.sequence);
        }
        let number = self.index.sequence + 1;
        let is_awaited = self.cached_bytes > CACHE_USUAL_BYTES;
        let mut batch = Batch { changes: std::mem::take(&mut self.pending), index: Vec::new(), is_awaited };
        for (group, change) in &mut batch.changes {
            let state = self.groups.entry(*group).or_default();
            state.handed_over(number);
            self.under_way.push_back((number, *group));
            change.record = state.record.encode();
            self.index.groups.insert(*group, number);
        }
        self.index.sequence = number;
        batch.index = self.index.encode();
        self.must_sync = false;
        self.store.submit(number, batch);
        Ok(number)
    }

    /// The number that the pending batch will get.
    pub fn next_number(&self) -> u64 {
        self.index.sequence + 1
    }

    pub fn completed(&mut self) -> Result<u64> {
        self.check()?;
        let completed = match self.store.completed() {
            Ok(completed) => completed,
            Err(error) => {
                self.poison(error.clone());
                return Err(error);
            }
        };
        if completed > self.completed {
            self.completed = completed;
            let done = self.under_way.partition_point(|(number, _)| *number <= completed);
            for (_, group) in self.under_way.drain(..done) {
                self.groups.entry(group).or_default().batch_completed(completed);
            }
            self.evict();
        }
        Ok(self.completed)
    }

    /// As last seen by `completed`.
    pub fn completed_seen(&self) -> u64 {
        self.completed
    }

    pub fn purge(&mut self) -> Result<()> {
        self.check()?;
        let live = self.groups.values().map(Group::live_bytes).sum();
        self.store.purge(live);
        Ok(())
    }

    pub fn clean(&mut self) -> Result<()> {
        self.check()?;
        self.store.clean();
        Ok(())
    }

    pub fn sizes(&self) -> [(&'static str, u64); 3] {
        let sum = |bytes: fn(&Group) -> u64| self.groups.values().map(bytes).sum();
        [
            ("cache_bytes", sum(Group::cache_bytes)),
            ("live_bytes", sum(Group::live_bytes)),
            ("unwritten_bytes", sum(Group::unwritten_bytes)),
        ]
    }

    fn change(&mut self, group: u64, must_sync: bool) -> &mut Change {
        self.must_sync |= must_sync;
        self.pending.entry(group).or_default()
    }

    fn change_cache<T>(&mut self, group: u64, change: impl FnOnce(&mut Group) -> T) -> Result<T> {
        let state = self.group(group)?;
        let (before, outcome, after) = (state.cache_bytes(), change(state), state.cache_bytes());
        self.cached_bytes = self.cached_bytes - before + after;
        Ok(outcome)
    }

    fn evict(&mut self) {
        if self.cached_bytes <= CACHE_LOG_BYTES {
            return;
        }
        let share = cache_share(self.groups.len());
        for state in self.groups.values_mut() {
            let excess = self.cached_bytes.saturating_sub(CACHE_LOG_BYTES - CACHE_STEP_BYTES);
            self.cached_bytes -= state.evict(u64::MAX, excess, share);
        }
    }
}

fn damage_text(error: Error) -> String {
    match error {
        Error::Damaged(text) => text,
        other => format!("{other:?}"),
    }
}

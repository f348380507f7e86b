//! The writer thread: one at a time, in order, coalescing what has queued up; it never takes the GIL.
//!
//! After each completed write: marker (no fsync), completed number, wakeup. A write that failed poisons the log for
//! good: the state of the file is not known then, and an fsync that failed must never be tried again (its second
//! success means nothing). A full disk is no failure: files.rs waits inside the write until there is room.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;

use raft_engine::{Command, Engine, LogBatch, MessageExt};

use crate::errors::caught;
use crate::log::files::Files;
use crate::log::group::entry_bytes;
use crate::log::marker::Marker;
use crate::log::state::WriterState;
use crate::log::store::Batch;

/// Queued batches are written together up to this size.
const COALESCED_BYTES_MAX: u64 = 16 << 20;

/// A step of raft-engine's `must_rewrite_append_queue`: it ends before files are deleted.
const WITHOUT_DELETING: u64 = 2;

/// raft-engine's regions: 0 is the log's own, a group's is one higher.
pub const INDEX_REGION: u64 = 0;
pub const INDEX_KEY: &[u8] = b"index";
pub const RECORD_KEY: &[u8] = b"record";
pub const META_PREFIX: u8 = b'm';
/// First byte of a meta record's value. raft-engine's own delete does not last: its recovery brings back what was
/// rewritten before it was deleted.
pub const META_PRESENT: u8 = 1;
const META_ABSENT: u8 = 0;

pub fn region(group: u64) -> u64 {
    group + 1
}

pub struct Entries;

impl MessageExt for Entries {
    type Entry = raft::eraftpb::Entry;

    fn index(entry: &Self::Entry) -> u64 {
        entry.index
    }
}

pub enum Job {
    Write(u64, Batch),
    Purge(u64),
    Clean,
}

pub struct Writer {
    pub engine: Arc<Engine<Files>>,
    pub state: Arc<WriterState>,
    pub marker: Marker,
    pub jobs: Receiver<Job>,
    /// Garbage that is left alone: purging sooner would rewrite live entries again and again.
    pub garbage_bytes_max: u64,
    pub purge: Option<JoinHandle<()>>,
}

impl Writer {
    /// Until the queue is closed and empty. After a failure, discards what comes.
    pub fn run(mut self) {
        let mut held = None;
        let mut buffer = LogBatch::default();
        while let Some(job) = held.take().or_else(|| self.jobs.recv().ok()) {
            if self.state.is_dead.load(Ordering::SeqCst) {
                continue;
            }
            let outcome = match job {
                Job::Write(number, batch) => {
                    let (batches, next) = self.coalesce(number, batch);
                    held = next;
                    self.write(&mut buffer, batches)
                }
                Job::Purge(live_bytes) => self.start_purge(live_bytes),
                Job::Clean => self.start_clean(),
            };
            if let Err(reason) = outcome {
                self.state.fail(&reason);
            }
        }
        self.wait_for_purge();
        // The engine's destructor truncates and syncs; its panics are expected after a failure.
        let Writer { engine, .. } = self;
        let _ = caught(move || drop(engine));
    }

    fn coalesce(&self, number: u64, batch: Batch) -> (Vec<(u64, Batch)>, Option<Job>) {
        let mut bytes = batch_bytes(&batch);
        let mut batches = vec![(number, batch)];
        while bytes < COALESCED_BYTES_MAX {
            match self.jobs.try_recv() {
                Ok(Job::Write(number, batch)) => {
                    bytes += batch_bytes(&batch);
                    batches.push((number, batch));
                }
                Ok(other) => return (batches, Some(other)),
                Err(TryRecvError::Empty | TryRecvError::Disconnected) => break,
            }
        }
        (batches, None)
    }

    fn write(&mut self, buffer: &mut LogBatch, batches: Vec<(u64, Batch)>) -> std::result::Result<(), String> {
        let count = batches.len() as u64;
        if batches.iter().any(|(_, batch)| self.overwrites(batch)) {
            self.wait_for_purge();
        }
        let mut last = (0, Vec::new());
        for (number, batch) in batches {
            last = (number, fill(buffer, batch)?);
        }
        let (number, index) = last;
        buffer.put(INDEX_REGION, INDEX_KEY.to_vec(), index).map_err(|error| error.to_string())?;
        let (engine, state) = (&self.engine, Arc::clone(&self.state));
        let in_use = state.files_in_use.lock().unwrap_or_else(PoisonError::into_inner);
        let written = caught(|| engine.write(buffer, true))
            .map_err(|panic| format!("write failed: {}", error_in_panic(panic)))?
            .map_err(|error| format!("write failed: {error}"))?;
        drop(in_use);
        // A file system that copies on write may want room for that, too.
        let marker = &mut self.marker;
        let advanced = state.with_room(|| marker.advance(number));
        advanced.map_err(|error| format!("write failed: marker: {error}"))?;
        let counters = &self.state.counters;
        counters.bytes_written.fetch_add(written as u64, Ordering::Relaxed);
        counters.batches.fetch_add(count, Ordering::Relaxed);
        counters.writes.fetch_add(1, Ordering::Relaxed);
        counters.queue_depth.fetch_sub(count, Ordering::Relaxed);
        self.state.complete(number);
        Ok(())
    }

    /// Whether entries take the place of others: while raft-engine rewrites those, it panics.
    fn overwrites(&self, batch: &Batch) -> bool {
        batch.changes.iter().any(|(group, change)| {
            let first = change.entries.first().map(|entry| entry.index);
            first.is_some_and(|first| self.engine.last_index(region(*group)).is_some_and(|last| first <= last))
        })
    }

    fn wait_for_purge(&mut self) {
        if let Some(purge) = self.purge.take() {
            // Its failures are in the state, panics among them.
            let _ = purge.join();
        }
    }

    /// Deletes files once garbage outweighs what is alive; what blocks them is rewritten by raft-engine. That may be
    /// many writes and syncs, so a thread of its own does it (raft-engine allows that) while batches go on: on this
    /// one it held up commits for a second. One pass a call: further ones make raft-engine rewrite what is in use.
    fn start_purge(&mut self, live_bytes: u64) -> std::result::Result<(), String> {
        let used = self.engine.get_used_size() as u64;
        self.state.counters.disk_bytes.store(used, Ordering::Relaxed);
        let is_running = self.purge.as_ref().is_some_and(|purge| !purge.is_finished());
        if is_running || used <= 2 * live_bytes + self.garbage_bytes_max {
            self.state.counters.purges_pending.fetch_sub(1, Ordering::Relaxed);
            return Ok(());
        }
        self.state.counters.purges.fetch_add(1, Ordering::Relaxed);
        self.spawn(|engine, _| engine.purge_expired_files().map(|_| ()))
    }

    /// Writes what is alive into new files, and deletes all others: messages that were erased may be in them.
    /// While others are purged it does nothing, and is asked for again.
    fn start_clean(&mut self) -> std::result::Result<(), String> {
        if self.purge.as_ref().is_some_and(|purge| !purge.is_finished()) {
            self.state.counters.purges_pending.fetch_sub(1, Ordering::Relaxed);
            return Ok(());
        }
        self.spawn(|engine, state| {
            let manager = engine.purge_manager();
            manager.must_rewrite_append_queue(None, Some(WITHOUT_DELETING));
            manager.must_rewrite_rewrite_queue();
            let _in_use = state.files_in_use.lock().unwrap_or_else(PoisonError::into_inner);
            manager.must_purge_all_stale();
            state.counters.cleans.fetch_add(1, Ordering::Relaxed);
            Ok(())
        })
    }

    /// Runs work on files, of which there must be none under way, in a thread of its own. If it fails, the log does.
    fn spawn(
        &mut self,
        work: fn(&Engine<Files>, &WriterState) -> raft_engine::Result<()>,
    ) -> std::result::Result<(), String> {
        let (engine, state) = (Arc::clone(&self.engine), Arc::clone(&self.state));
        let purge = move || {
            let done = caught(|| work(&engine, &state));
            state.counters.purges_pending.fetch_sub(1, Ordering::Relaxed);
            let outcome = match done {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error.to_string(),
                Err(panic) => error_in_panic(panic),
            };
            state.fail(&format!("purge failed: {outcome}"));
        };
        let spawned = std::thread::Builder::new().name("riverbus-purge".into()).spawn(purge);
        self.purge = Some(spawned.map_err(|error| format!("purge failed: {error}"))?);
        Ok(())
    }
}

/// raft-engine syncs its directory by itself, and panics if that fails: the error is in the panic's text.
fn error_in_panic(panic: String) -> String {
    let code = panic.split_once("Os { code: ").and_then(|(_, rest)| rest.split(',').next()?.parse().ok());
    match code.map(std::io::Error::from_raw_os_error) {
        Some(error) => format!("fsync of the log's directory failed: {error}"),
        None => panic,
    }
}

fn batch_bytes(batch: &Batch) -> u64 {
    batch.changes.values().flat_map(|change| &change.entries).map(entry_bytes).sum()
}

/// Adds a batch to raft-engine's; returns the index record, of which only the last is written.
fn fill(buffer: &mut LogBatch, batch: Batch) -> std::result::Result<Vec<u8>, String> {
    let text = |error: raft_engine::Error| error.to_string();
    for (group, change) in batch.changes {
        let region = region(group);
        if let Some(index) = change.compact {
            buffer.add_command(region, Command::Compact { index: index + 1 });
        }
        buffer.add_entries::<Entries>(region, &change.entries).map_err(text)?;
        for (key, value) in change.metas {
            let mut prefixed = vec![META_PREFIX];
            prefixed.extend_from_slice(&key);
            match value {
                Some(value) => buffer.put(region, prefixed, [&[META_PRESENT], value.as_slice()].concat()),
                None => buffer.put(region, prefixed, vec![META_ABSENT]),
            }
            .map_err(text)?;
        }
        buffer.put(region, RECORD_KEY.to_vec(), change.record).map_err(text)?;
    }
    Ok(batch.index)
}

//! What the writer thread, its files and the caller's thread share: how far the log is, and whether it still works.

use std::fs::File;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crate::errors::{Error, Result};
use crate::system::Wakeup;

pub fn new_wakeup() -> Result<Wakeup> {
    Wakeup::new().map_err(|error| Error::Log(format!("can't make the log's wakeup descriptor: {error}")))
}

#[derive(Default)]
pub struct Progress {
    pub completed: u64,
    pub failure: Option<String>,
    pub stalled: Option<String>,
}

#[derive(Default)]
pub struct Counters {
    pub bytes_written: AtomicU64,
    pub syncs: AtomicU64,
    pub sync_ns_total: AtomicU64,
    pub sync_ns_max: AtomicU64,
    pub batches: AtomicU64,
    pub writes: AtomicU64,
    pub queue_depth: AtomicU64,
    pub purges: AtomicU64,
    /// Asked for and not over: while there is one, files may vanish.
    pub purges_pending: AtomicU64,
    pub cleans: AtomicU64,
    pub disk_bytes: AtomicU64,
}

/// How a file is to end: with `bytes` from `start` on, and nothing behind them.
pub struct Ending {
    pub file: Arc<File>,
    pub start: u64,
    pub bytes: Vec<u8>,
}

/// Shared by the writer, its files, and the caller's thread.
pub struct WriterState {
    progress: Mutex<Progress>,
    changed: Condvar,
    pub event: Wakeup,
    pub counters: Counters,
    /// The changes that recovery wants, in order, until the log was found whole. None: files are changed at once.
    withheld: Mutex<Option<Vec<Ending>>>,
    /// Held by a write, and while a clean deletes files: raft-engine would delete one whose write it doesn't know yet.
    pub files_in_use: Mutex<()>,
    /// Off while the log is opened: there a full disk is an error.
    pub waits_for_room: AtomicBool,
    /// As the last batch says: see `Batch::is_awaited`.
    pub is_awaited: AtomicBool,
    pub is_closing: AtomicBool,
    /// After a failure no byte is written any more, not even by raft-engine's destructors.
    pub is_dead: AtomicBool,
}

impl WriterState {
    pub fn new() -> Result<WriterState> {
        Ok(WriterState {
            progress: Mutex::new(Progress::default()),
            changed: Condvar::new(),
            event: new_wakeup()?,
            counters: Counters::default(),
            withheld: Mutex::new(None),
            files_in_use: Mutex::new(()),
            waits_for_room: AtomicBool::new(false),
            is_awaited: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            is_dead: AtomicBool::new(false),
        })
    }

    pub fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn withheld(&self) -> MutexGuard<'_, Option<Vec<Ending>>> {
        self.withheld.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn complete(&self, number: u64) {
        self.progress().completed = number;
        self.changed.notify_all();
        self.event.signal();
    }

    pub fn fail(&self, reason: &str) {
        self.is_dead.store(true, Ordering::SeqCst);
        self.progress().failure.get_or_insert_with(|| reason.to_string());
        self.changed.notify_all();
        self.event.signal();
    }

    /// Blocks until batch `number` is durable or will never be.
    pub fn wait(&self, number: u64) {
        let mut progress = self.progress();
        while progress.completed < number && progress.failure.is_none() {
            progress = self.changed.wait(progress).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

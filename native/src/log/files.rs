//! The file system beneath raft-engine: ordinary files, with our own answers to a full disk and to a failed fsync.
//!
//! raft-engine answers ENOSPC in a write by starting a new file and a second try, which may fail half-way, and any
//! fsync error by a panic. So a full disk never reaches it: `no_space` holds the writer thread inside the write
//! until there is room (or the log is closed). A failed fsync reaches it once; after that no byte is written.
//!
//! raft-engine's recovery cuts a file where it can't read on, before anybody can say whether that was a torn write.
//! So recovery's changes are withheld, and made once the log was found whole. A log that is refused stays as it is:
//! the next start may be able to read it.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{Error, ErrorKind, Read, Result, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};

use crate::log::state::{Ending, WriterState};
use crate::removal;
use crate::system::{allocate, free_bytes, uncache};

const RETRY_EVERY: Duration = Duration::from_millis(100);
/// Preallocation leaves so much of the disk: without room for a snapshot, the log could never be cut.
const UNALLOCATED_BYTES: u64 = 8 << 20;
/// Zeros ahead of small writes, and what a small write is: see `Cursor::prewrite`.
const PREWRITTEN_BYTES: usize = 1 << 20;
/// Room for so many writes like the present one: its fdatasync waits for the zeros, and a MiB takes milliseconds.
const PREWRITTEN_WRITES: usize = 40;
const SMALL_WRITE_BYTES: usize = 64 << 10;
static ZEROS: [u8; PREWRITTEN_BYTES] = [0; PREWRITTEN_BYTES];

/// While a peer is behind, the newest files stay in the page cache: they have the log that it catches up from.
const CACHED_FILES: usize = 8;
/// Otherwise a file leaves the page cache in such steps, one step behind its end. No page of the kernel's is larger.
const UNCACHED_STEP_BYTES: u64 = 2 << 20;

pub struct Files {
    state: Arc<WriterState>,
    cached: Mutex<VecDeque<Weak<File>>>,
}

impl Files {
    pub fn new(state: Arc<WriterState>) -> Files {
        Files { state, cached: Mutex::default() }
    }

    /// For each new file an old one leaves the page cache, and not many at once when they are purged (decision 28).
    /// That takes milliseconds, so a thread of its own does it.
    fn cache(&self, file: &Arc<File>) {
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        cached.push_back(Arc::downgrade(file));
        if cached.len() <= CACHED_FILES {
            return;
        }
        if let Some(old) = cached.pop_front().and_then(|old| old.upgrade()) {
            let _ = std::thread::Builder::new().name("riverbus-uncache".into()).spawn(move || uncache(&old, 0, 0));
        }
    }
}

impl WriterState {
    /// Runs `attempt` until it no longer fails for want of room.
    pub fn with_room<T>(&self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        loop {
            if self.is_dead.load(Ordering::SeqCst) {
                return Err(Error::other("the log has failed"));
            }
            let error = match attempt() {
                Ok(value) => {
                    self.progress().stalled.take();
                    return Ok(value);
                }
                Err(error) => error,
            };
            let is_full = matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT));
            if !is_full || !self.waits_for_room.load(Ordering::SeqCst) {
                return Err(error);
            }
            if self.is_closing.load(Ordering::SeqCst) {
                return Err(Error::other("closed while the disk was full"));
            }
            self.progress().stalled = Some(format!("no room on the log's disk: {error}"));
            std::thread::sleep(RETRY_EVERY);
        }
    }

    /// Whether the change of a file has to wait for the end of recovery; then it is noted.
    fn withholds(&self, file: &Arc<File>, start: u64, bytes: &[u8]) -> bool {
        let mut withheld = self.withheld();
        let Some(endings) = withheld.as_mut() else { return false };
        endings.push(Ending { file: file.clone(), start, bytes: bytes.to_vec() });
        true
    }

    /// Recovery has found the log whole: makes the changes that it wanted.
    pub fn make_withheld_changes(&self) -> Result<()> {
        for ending in self.withheld().take().into_iter().flatten() {
            ending.file.set_len(ending.start)?;
            ending.file.write_all_at(&ending.bytes, ending.start)?;
        }
        Ok(())
    }

    fn count_sync(&self, began: Instant) {
        let nanoseconds = u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.counters.syncs.fetch_add(1, Ordering::Relaxed);
        self.counters.sync_ns_total.fetch_add(nanoseconds, Ordering::Relaxed);
        self.counters.sync_ns_max.fetch_max(nanoseconds, Ordering::Relaxed);
    }
}

pub struct LogFile {
    file: Arc<File>,
    is_writable: bool,
    state: Arc<WriterState>,
}

impl Handle for LogFile {
    fn truncate(&self, offset: usize) -> Result<()> {
        if self.state.is_dead.load(Ordering::SeqCst) {
            return Ok(());
        }
        if !self.is_writable {
            // Recovery wants to cut a file that is not the last one: no torn write looks like that.
            return Err(Error::new(ErrorKind::InvalidData, "damaged before the last file"));
        }
        if self.state.withholds(&self.file, offset as u64, &[]) {
            return Ok(());
        }
        self.file.set_len(offset as u64)
    }

    fn file_size(&self) -> Result<usize> {
        let withheld = self.state.withheld();
        let ending = withheld.iter().flatten().rfind(|ending| Arc::ptr_eq(&ending.file, &self.file));
        match ending {
            Some(ending) => Ok(ending.start as usize + ending.bytes.len()),
            None => Ok(self.file.metadata()?.len() as usize),
        }
    }

    fn sync(&self) -> Result<()> {
        if self.state.is_dead.load(Ordering::SeqCst) {
            return Ok(());
        }
        let began = Instant::now();
        let result = self.file.sync_data();
        self.state.count_sync(began);
        result.inspect_err(|error| self.state.fail(&format!("fdatasync failed: {error}")))
    }
}

/// A position in a file, for raft-engine's readers and writers.
pub struct Cursor {
    file: Arc<LogFile>,
    offset: u64,
    allocated: u64,
    prewritten: u64,
    uncached: u64,
}

impl Cursor {
    fn new(file: Arc<LogFile>) -> Cursor {
        Cursor { file, offset: 0, allocated: 0, prewritten: 0, uncached: 0 }
    }

    /// Zeros behind the end of a small write, in room that was allocated and holds nothing. An fdatasync of blocks that
    /// were written before leaves the file system's own journal alone: 450 us against 560 us on ext4, three nodes on a
    /// disk; with 256 publishes in flight (30 KiB a write) 1.1 times the rate of three nodes, 1.3 that of one. Larger
    /// writes don't gain by it, and would be made twice. A failure is harmless, as in `allocate`.
    fn prewrite(&mut self, bytes: usize) {
        let end = self.offset + bytes as u64;
        if bytes >= SMALL_WRITE_BYTES || end <= self.prewritten || self.file.state.is_dead.load(Ordering::SeqCst) {
            return;
        }
        let wanted = (PREWRITTEN_WRITES * bytes).clamp(2 * SMALL_WRITE_BYTES, PREWRITTEN_BYTES);
        let room = self.allocated.saturating_sub(end).min(wanted as u64);
        if room == 0 {
            return;
        }
        self.prewritten = end + room;
        let _ = self.file.file.write_at(&ZEROS[..room as usize], end);
    }

    /// Gives back the pages of earlier writes, so that the next ones can have them (decision 28).
    fn uncache_behind(&mut self) {
        let end = (self.offset / UNCACHED_STEP_BYTES).saturating_sub(1) * UNCACHED_STEP_BYTES;
        if end > self.uncached && !self.file.state.is_awaited.load(Ordering::Relaxed) {
            uncache(&self.file.file, self.uncached, end - self.uncached);
        }
        self.uncached = end;
    }
}

impl Write for Cursor {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        if self.file.state.withholds(&self.file.file, self.offset, bytes) {
            self.offset += bytes.len() as u64;
            return Ok(bytes.len());
        }
        self.uncache_behind();
        self.prewrite(bytes.len());
        let written = self.file.state.with_room(|| self.file.file.write_at(bytes, self.offset))?;
        self.offset += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}

impl Read for Cursor {
    fn read(&mut self, bytes: &mut [u8]) -> Result<usize> {
        let read = self.file.file.read_at(bytes, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

impl Seek for Cursor {
    fn seek(&mut self, position: SeekFrom) -> Result<u64> {
        let (base, delta) = match position {
            SeekFrom::Start(offset) => (offset, 0),
            SeekFrom::Current(delta) => (self.offset, delta),
            SeekFrom::End(delta) => (self.file.file_size()? as u64, delta),
        };
        self.offset = base.checked_add_signed(delta).ok_or_else(|| Error::from(ErrorKind::InvalidInput))?;
        Ok(self.offset)
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, offset: usize) -> Result<()> {
        self.file.truncate(offset)?;
        self.offset = offset as u64;
        self.allocated = self.offset;
        self.prewritten = self.offset;
        Ok(())
    }

    /// Room ahead of the writes, so that most fdatasyncs need not touch the file's metadata; a failure is harmless.
    fn allocate(&mut self, offset: usize, size: usize) -> Result<()> {
        let state = &self.file.state;
        if !state.is_dead.load(Ordering::SeqCst) && state.withheld().is_none() {
            let is_tight = free_bytes(&self.file.file).is_some_and(|free| free < size as u64 + UNALLOCATED_BYTES);
            let is_allocated = !is_tight && allocate(&self.file.file, offset as u64, size as u64);
            self.allocated = if is_allocated { (offset + size) as u64 } else { 0 };
        }
        Ok(())
    }
}

impl FileSystem for Files {
    type Handle = LogFile;
    type Reader = Cursor;
    type Writer = Cursor;

    fn create<P: AsRef<Path>>(&self, path: P) -> Result<LogFile> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let file = Arc::new(self.state.with_room(|| options.open(path.as_ref()))?);
        self.cache(&file);
        Ok(LogFile { file, is_writable: true, state: self.state.clone() })
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> Result<LogFile> {
        let is_writable = permission == Permission::ReadWrite;
        let file = OpenOptions::new().read(true).write(is_writable).open(path)?;
        Ok(LogFile { file: Arc::new(file), is_writable, state: self.state.clone() })
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> Result<()> {
        if self.state.is_dead.load(Ordering::SeqCst) {
            // What makes the file superfluous may be in one whose name, or content, did not come to the disk.
            return Err(Error::other("the log has failed"));
        }
        removal::remove(path.as_ref())
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> Result<()> {
        std::fs::rename(from, to)
    }

    fn new_reader(&self, handle: Arc<LogFile>) -> Result<Cursor> {
        Ok(Cursor::new(handle))
    }

    fn new_writer(&self, handle: Arc<LogFile>) -> Result<Cursor> {
        Ok(Cursor::new(handle))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whatever is written, in whatever sizes: the file holds it, zeros behind it, and is no longer than was allocated.
    #[test]
    fn zeros_ahead_of_writes_harm_nothing() {
        let path = std::env::temp_dir().join(format!("riverbus-files-{}", std::process::id()));
        let files = Files::new(Arc::new(WriterState::new().expect("a wakeup")));
        let mut writer = files.new_writer(Arc::new(files.create(&path).expect("a file"))).expect("a writer");
        let allocated = 4 * PREWRITTEN_BYTES;
        writer.allocate(0, allocated).expect("room");
        let mut expected = Vec::new();
        for (number, size) in
            [100, SMALL_WRITE_BYTES, 1, PREWRITTEN_BYTES, 7, 2 * PREWRITTEN_BYTES, 9].iter().enumerate()
        {
            let bytes = vec![number as u8 + 1; *size];
            writer.write_all(&bytes).expect("a write");
            expected.extend(bytes);
            let found = std::fs::read(&path).expect("the file");
            assert!(found.starts_with(&expected), "write {number}");
            assert!(found[expected.len()..].iter().all(|byte| *byte == 0), "write {number}");
            assert!(found.len() <= allocated.max(expected.len()), "write {number}");
        }
        writer.truncate(50).expect("a shorter file");
        writer.write_all(&[9; 10]).expect("a write");
        assert_eq!(std::fs::read(&path).expect("the file").len(), 60, "nothing is allocated behind it");
        std::fs::remove_file(&path).expect("the file");
    }
}

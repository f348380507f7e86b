//! Removes large files without holding up the log.
//!
//! A file system frees all blocks of a removed file in one transaction, and each fdatasync on that disk waits for it:
//! on ext4 with `discard`, 100 ms for 400 MiB. So a large file loses its name at once, and a thread then shortens it
//! step by step. Whatever goes wrong on the way, the file is closed, and that frees the rest.

use std::fs::{File, OpenOptions};
use std::io::{Error, ErrorKind, Result};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicIsize, Ordering::Relaxed};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use pyo3::prelude::*;

use crate::errors::os_error;
use crate::system;

const STEP_BYTES: u64 = 4 << 20; // holds an fdatasync for 4 ms
const STEP_PAUSE: Duration = Duration::from_millis(10);
const FILES_MAX: usize = 64; // that wait for the thread. More are freed at once
const FILES_PACED: isize = 8;
const ROOM_BYTES_MIN: u64 = 2 << 30; // a disk with less gets its room back at once
const CHECKS_MAX: usize = 20; // whether its readers are done, a pause apart

static QUEUED: AtomicIsize = AtomicIsize::new(0);

/// As `std::fs::remove_file`. Whoever has the file open can read it to its end.
pub fn remove(path: &Path) -> Result<()> {
    let is_large = path.symlink_metadata().is_ok_and(|found| found.is_file() && found.len() > STEP_BYTES);
    let file = is_large.then(|| OpenOptions::new().write(true).custom_flags(libc::O_NOFOLLOW).open(path));
    std::fs::remove_file(path)?;
    if let (Some(Ok(file)), Some(directory)) = (file, path.parent())
        && has_room(&file)
        && queue().try_send((file, directory.to_owned())).is_ok()
    {
        QUEUED.fetch_add(1, Relaxed);
    }
    Ok(())
}

/// Lets a caller with many files go at the thread's pace. An error of `check` ends the wait.
pub fn wait_for_queue(check: impl Fn() -> PyResult<()>) -> PyResult<()> {
    while QUEUED.load(Relaxed) >= FILES_PACED {
        check()?;
        thread::sleep(STEP_PAUSE);
    }
    Ok(())
}

/// `remove` for Python. A file that is not there is no error.
#[pyfunction]
pub fn remove_file(py: Python<'_>, path: PathBuf) -> PyResult<()> {
    match py.detach(|| remove(&path)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(os_error(&path)(error)),
        _ => Ok(()),
    }
}

fn queue() -> &'static SyncSender<(File, PathBuf)> {
    static QUEUE: OnceLock<SyncSender<(File, PathBuf)>> = OnceLock::new();
    QUEUE.get_or_init(|| {
        let (sender, files) = sync_channel::<(File, PathBuf)>(FILES_MAX);
        // Without the thread, sending fails, and the file is closed.
        let _ = thread::Builder::new().name("riverbus-remove".into()).spawn(move || {
            for (file, directory) in files {
                let _ = shorten(&file, &directory);
                QUEUED.fetch_sub(1, Relaxed);
            }
        });
        sender
    })
}

/// Shortens a file that has no name, unless somebody else can still read it.
fn shorten(file: &File, directory: &Path) -> Result<()> {
    if file.metadata()?.nlink() > 0 {
        return Ok(()); // somebody has made a hard link to keep it
    }
    wait_until_alone(file)?;
    sync_names(directory)?; // else a power cut could bring the name back, with half a file
    let mut size = file.metadata()?.len();
    while size > 0 && has_room(file) {
        size = size.saturating_sub(STEP_BYTES);
        file.set_len(size)?;
        file.sync_data()?;
        thread::sleep(STEP_PAUSE);
    }
    Ok(())
}

/// The directory may have been removed with its files.
fn sync_names(directory: &Path) -> Result<()> {
    match (File::open(directory).and_then(|open| open.sync_all()), directory.parent()) {
        (Err(error), Some(parent)) if error.kind() == ErrorKind::NotFound => sync_names(parent),
        (result, _) => result,
    }
}

fn wait_until_alone(file: &File) -> Result<()> {
    for _ in 0..CHECKS_MAX {
        match system::is_open_once(file) {
            Some(true) => return Ok(()),
            Some(false) => thread::sleep(STEP_PAUSE),
            None => break,
        }
    }
    Err(Error::other("the file may be in use"))
}

fn has_room(file: &File) -> bool {
    system::free_bytes(file).is_some_and(|bytes| bytes >= ROOM_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 3 * STEP_BYTES + 1;

    fn large(name: &str) -> (PathBuf, File) {
        let path = std::env::temp_dir().join(format!("riverbus-removal-{name}-{}", std::process::id()));
        let file = File::create(&path).expect("a file");
        file.set_len(SIZE).expect("its size");
        (path, file)
    }

    fn size_after_shortening(path: &Path, file: &File) -> u64 {
        std::fs::remove_file(path).expect("no name");
        let _ = shorten(file, &path.with_extension("removed-directory"));
        file.metadata().expect("its size").len()
    }

    #[test]
    fn a_file_that_nobody_can_read_is_shortened() {
        let (path, file) = large("alone");
        let expected = if has_room(&file) && system::is_open_once(&file).is_some() { 0 } else { SIZE };
        assert_eq!(size_after_shortening(&path, &file), expected);
    }

    #[test]
    fn a_file_that_somebody_reads_stays_whole() {
        let (path, file) = large("read");
        let _reader = File::open(&path).expect("a reader");
        assert_eq!(size_after_shortening(&path, &file), SIZE);
    }

    #[test]
    fn a_file_with_another_name_stays_whole() {
        let (path, file) = large("linked");
        let other = path.with_extension("kept");
        std::fs::hard_link(&path, &other).expect("a link");
        assert_eq!(size_after_shortening(&path, &file), SIZE);
        std::fs::remove_file(&other).expect("no name");
    }

    #[test]
    fn the_name_goes_at_once_and_a_symbolic_link_goes_alone() {
        let (path, file) = large("named");
        let link = path.with_extension("link");
        std::os::unix::fs::symlink(&path, &link).expect("a link");
        remove(&link).expect("no link");
        assert_eq!(file.metadata().expect("its size").len(), SIZE);
        remove(&path).expect("no name");
        assert!(!path.exists());
        assert_eq!(remove(&path).expect_err("it is gone").kind(), ErrorKind::NotFound);
    }
}

//! The system calls that differ between Linux and macOS. `make check` keeps them in this file.
//!
//! `linux` and `portable` have the same functions. Linux compiles both, and `_RIVERBUS_PORTABLE=1` in the environment
//! chooses the second, for tests. riverbus/system does the same for Python.
//!
//! Syncs need nothing here: on macOS, `File::sync_data` and `sync_all` use F_FULLFSYNC, which flushes the drive's cache.
//! raft-engine's own files would get an ordinary fsync there, which does not, but log/files.rs replaces them.

use std::fs::File;
use std::io::{Error, Read, Result, Write};
use std::net::TcpStream;
use std::os::fd::{AsRawFd, RawFd};

/// Calls a function of the form that is in use.
macro_rules! dispatch {
    ($function:ident($($argument:expr),*)) => {{
        #[cfg(target_os = "linux")]
        if *linux::IS_IN_USE {
            return linux::$function($($argument),*);
        }
        portable::$function($($argument),*)
    }};
}

/// A descriptor that one thread makes readable, to wake the event loop of another.
pub struct Wakeup {
    reader: File,
    writer: Option<File>, // None: an eventfd is both ends
}

impl Wakeup {
    pub fn new() -> Result<Wakeup> {
        dispatch!(wakeup())
    }

    pub fn fileno(&self) -> RawFd {
        self.reader.as_raw_fd()
    }

    /// Never blocks. If the write finds no room, the descriptor is readable already.
    pub fn signal(&self) {
        let _ = self.writer.as_ref().unwrap_or(&self.reader).write(&1u64.to_ne_bytes());
    }

    pub fn drain(&self) {
        let mut signals = [0; 64]; // an eventfd gives 8 bytes, so it takes one read
        while (&self.reader).read(&mut signals).is_ok_and(|count| count == signals.len()) {}
    }
}

/// Reserves blocks that read as zeros, and extends the file over them. False if that was not done.
pub fn allocate(file: &File, start: u64, bytes: u64) -> bool {
    dispatch!(allocate(file, start, bytes))
}

/// A hint that these bytes may leave the page cache; 0 means all from `start` on.
pub fn uncache(file: &File, start: u64, bytes: u64) {
    dispatch!(uncache(file, start, bytes))
}

/// Whether no process has opened the file a second time. None if the system does not say.
pub fn is_open_once(file: &File) -> Option<bool> {
    dispatch!(is_open_once(file))
}

/// Gives the calling thread a smaller share of a busy CPU, until it ends.
pub fn lower_priority() {
    dispatch!(lower_priority())
}

/// The room that is left on the file's disk.
#[allow(clippy::useless_conversion)] // the count of blocks has 32 bits on macOS
pub fn free_bytes(file: &File) -> Option<u64> {
    // SAFETY: all zeros are a valid `statvfs`, and the descriptor is open as long as `file`.
    let mut room: libc::statvfs = unsafe { std::mem::zeroed() };
    let is_known = unsafe { libc::fstatvfs(file.as_raw_fd(), &mut room) } == 0;
    is_known.then(|| u64::from(room.f_bavail).saturating_mul(room.f_frsize))
}

/// Sends what fits, and raises no SIGPIPE (on macOS, from version 11 on).
///
/// The socket must be non-blocking: macOS waits for room in spite of MSG_DONTWAIT.
pub fn send(socket: RawFd, data: &[u8]) -> Result<usize> {
    // SAFETY: the call reads `data` and nothing else.
    let sent = unsafe { libc::send(socket, data.as_ptr().cast(), data.len(), libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) };
    usize::try_from(sent).map_err(|_| Error::last_os_error())
}

/// Sets an option whose value is a number. The caller knows this system's `level` and `name`.
pub fn set_option(socket: &TcpStream, level: i32, name: i32, value: i32) -> Result<()> {
    let size = size_of::<i32>() as libc::socklen_t;
    // SAFETY: the call reads `value`, and the descriptor is open as long as `socket`.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), size) } {
        0 => Ok(()),
        _ => Err(Error::last_os_error()),
    }
}

/// Approximately how many bytes a send would accept. The kernel's buffer also holds its own bookkeeping.
pub fn send_room(socket: &TcpStream) -> Option<usize> {
    usize::try_from(socket_option(socket, libc::SO_SNDBUF)?.saturating_sub(send_queue(socket)?)).ok()
}

fn socket_option(socket: &TcpStream, name: i32) -> Option<u64> {
    let (mut value, mut size) = (0 as libc::c_int, size_of::<libc::c_int>() as libc::socklen_t);
    // SAFETY: the call writes one `c_int`, and the descriptor is open as long as `socket`.
    let status =
        unsafe { libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, name, (&raw mut value).cast(), &mut size) };
    u64::try_from(value).ok().filter(|_| status == 0)
}

/// Bytes that the kernel took and the peer has not acknowledged. None if that is no longer known.
pub fn queued_bytes(socket: &TcpStream) -> Option<u64> {
    dispatch!(queued_bytes(socket))
}

#[cfg(target_os = "macos")]
fn send_queue(socket: &TcpStream) -> Option<u64> {
    socket_option(socket, libc::SO_NWRITE)
}

#[cfg(not(target_os = "macos"))]
fn send_queue(socket: &TcpStream) -> Option<u64> {
    let mut queued: libc::c_int = 0;
    // SAFETY: the call writes one `c_int`, and the descriptor is open as long as `socket`.
    let status = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &mut queued) };
    u64::try_from(queued).ok().filter(|_| status == 0)
}

#[cfg(target_os = "linux")]
mod linux {
    use std::os::fd::FromRawFd;
    use std::sync::LazyLock;

    use super::*;

    const F_SETSIG: i32 = 10;

    pub static IS_IN_USE: LazyLock<bool> = LazyLock::new(|| std::env::var("_RIVERBUS_PORTABLE").as_deref() != Ok("1"));

    pub fn wakeup() -> Result<Wakeup> {
        // SAFETY: eventfd has no preconditions; the descriptor it returns is ours alone.
        match unsafe { libc::eventfd(0, libc::EFD_NONBLOCK | libc::EFD_CLOEXEC) } {
            -1 => Err(Error::last_os_error()),
            descriptor => Ok(Wakeup { reader: unsafe { File::from_raw_fd(descriptor) }, writer: None }),
        }
    }

    pub fn allocate(file: &File, start: u64, bytes: u64) -> bool {
        // SAFETY: a system call on a descriptor that is open as long as `file`.
        unsafe { libc::fallocate(file.as_raw_fd(), 0, start as i64, bytes as i64) == 0 }
    }

    pub fn uncache(file: &File, start: u64, bytes: u64) {
        // SAFETY: as above.
        unsafe { libc::posix_fadvise(file.as_raw_fd(), start as i64, bytes as i64, libc::POSIX_FADV_DONTNEED) };
    }

    /// Linux keeps the number after a reset.
    pub fn queued_bytes(socket: &TcpStream) -> Option<u64> {
        send_queue(socket)
    }

    /// A third of another thread's share, so it can't starve.
    pub fn lower_priority() {
        // SAFETY: no preconditions.
        unsafe { libc::nice(5) };
    }

    /// Only then does the kernel give a lease for writing.
    pub fn is_open_once(file: &File) -> Option<bool> {
        // SAFETY: as above.
        let control = |command: i32, argument: i32| unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } == 0;
        // The holder of a lease gets a signal if the file is opened. SIGIO would end the process.
        let is_leased = control(F_SETSIG, libc::SIGURG) && control(libc::F_SETLEASE, libc::F_WRLCK);
        if is_leased {
            control(libc::F_SETLEASE, libc::F_UNLCK);
        }
        Some(is_leased)
    }
}

mod portable {
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    /// Both ends are closed together, so no write raises SIGPIPE.
    pub fn wakeup() -> Result<Wakeup> {
        let end = |socket: UnixStream| socket.set_nonblocking(true).map(|()| File::from(OwnedFd::from(socket)));
        let (reader, writer) = UnixStream::pair()?;
        Ok(Wakeup { reader: end(reader)?, writer: Some(end(writer)?) })
    }

    /// The file grows with its writes.
    pub fn allocate(_: &File, _: u64, _: u64) -> bool {
        false
    }

    /// The kernel evicts the pages when it needs them.
    pub fn uncache(_: &File, _: u64, _: u64) {}

    /// A reset may empty the queue, so the number holds only if there is still a peer afterwards.
    pub fn queued_bytes(socket: &TcpStream) -> Option<u64> {
        send_queue(socket).filter(|_| socket.peer_addr().is_ok())
    }

    /// Outside Linux, `nice` applies to the whole process.
    pub fn lower_priority() {}

    pub fn is_open_once(_: &File) -> Option<bool> {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::os::unix::net::UnixStream;
    use std::path::PathBuf;

    use super::*;

    fn is_readable(wakeup: &Wakeup) -> bool {
        let mut asked = libc::pollfd { fd: wakeup.fileno(), events: libc::POLLIN, revents: 0 };
        // SAFETY: one valid `pollfd`.
        unsafe { libc::poll(&mut asked, 1, 0) == 1 }
    }

    fn new_file(name: &str) -> (PathBuf, File) {
        let path = std::env::temp_dir().join(format!("riverbus-system-{name}-{}", std::process::id()));
        let file = File::create(&path).expect("a file");
        (path, file)
    }

    macro_rules! tests_of {
        ($form:ident, has_leases: $has_leases:expr) => {
            mod $form {
                use super::*;
                use crate::system::$form as form;

                #[test]
                fn a_wakeup_is_readable_from_any_number_of_signals_until_one_drain() {
                    let wakeup = form::wakeup().expect("a wakeup");
                    for count in [0, 1, 8, 9, 100_000, 1] {
                        (0..count).for_each(|_| wakeup.signal());
                        assert_eq!(is_readable(&wakeup), count > 0);
                        wakeup.drain();
                        assert!(!is_readable(&wakeup), "after {count}");
                    }
                }

                #[test]
                fn a_file_keeps_its_bytes_and_grows_only_by_what_is_allocated() {
                    let (path, mut file) = new_file(concat!("room-", stringify!($form)));
                    let mut expected = b"entry".to_vec();
                    file.write_all(&expected).expect("a write");
                    if form::allocate(&file, 2, 9998) {
                        expected.resize(10_000, 0);
                    }
                    form::uncache(&file, 0, 0);
                    assert_eq!(std::fs::read(&path).expect("the file"), expected);
                    std::fs::remove_file(&path).expect("no file");
                }

                #[test]
                fn a_reader_is_never_overlooked() {
                    let (path, file) = new_file(concat!("read-", stringify!($form)));
                    assert_eq!(form::is_open_once(&file), $has_leases.then_some(true));
                    let _reader = File::open(&path).expect("a reader");
                    assert_eq!(form::is_open_once(&file), $has_leases.then_some(false));
                    std::fs::remove_file(&path).expect("no file");
                }
            }
        };
    }

    #[cfg(target_os = "linux")]
    tests_of!(linux, has_leases: true);
    tests_of!(portable, has_leases: false);

    #[test]
    fn a_full_socket_and_a_closed_one_are_told_apart() {
        let (ours, theirs) = UnixStream::pair().expect("sockets");
        ours.set_nonblocking(true).expect("no waiting");
        let refusal = || (0..10_000).find_map(|_| send(ours.as_raw_fd(), &[0; 4096]).err()).expect("an error").kind();
        assert_eq!(refusal(), ErrorKind::WouldBlock);
        drop(theirs);
        assert_ne!(refusal(), ErrorKind::WouldBlock);
    }
}

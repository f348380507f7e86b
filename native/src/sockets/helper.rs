//! Sends to many descriptors at once, with the interpreter released.
//!
//! A write to a socket takes the kernel several microseconds, and an event may go to thousands of clients. So a second
//! thread takes part where there is one core more. Nobody waits long for it: it takes few sockets at a time, and the
//! calling thread all that are left.

use std::sync::atomic::{AtomicIsize, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::thread;

use bytes::Bytes;
use pyo3::prelude::*;

use super::stream::send;

const STEP: usize = 4; // sockets that a thread takes at once: some 30 us
const SHARED_MIN: usize = 32; // fewer are written before the other thread is awake
const LARGE_BYTES: usize = 32 << 10; // to copy so much into a socket takes as long as a step

struct Piece {
    socket: i32,
    data: *const u8,
    size: usize,
    sent: AtomicIsize, // -1: an error
}

struct Work {
    pieces: Vec<Piece>,
    step: usize,
    next: AtomicUsize, // the first one that no thread has taken
    done: AtomicUsize,
}

// SAFETY: `send_each` keeps the data alive until all pieces are done, and nobody reads a piece's data after that.
unsafe impl Send for Work {}
unsafe impl Sync for Work {}

impl Work {
    fn take_part(&self) {
        loop {
            let start = self.next.fetch_add(self.step, Ordering::Relaxed);
            if start >= self.pieces.len() {
                return;
            }
            let end = self.pieces.len().min(start + self.step);
            for piece in &self.pieces[start..end] {
                // SAFETY: see above.
                let data = unsafe { std::slice::from_raw_parts(piece.data, piece.size) };
                piece.sent.store(send(piece.socket, data).map_or(-1, |count| count as isize), Ordering::Relaxed);
            }
            self.done.fetch_add(end - start, Ordering::Release);
        }
    }
}

#[derive(Default)]
struct Helper {
    work: Mutex<Option<Arc<Work>>>,
    wake: Condvar,
}

impl Helper {
    fn run(&self) {
        loop {
            let mut work = self.work.lock().unwrap();
            while work.is_none() {
                work = self.wake.wait(work).unwrap();
            }
            let taken = work.take().unwrap();
            drop(work);
            taken.take_part();
        }
    }
}

/// None where there is a single core.
fn helper() -> Option<&'static Helper> {
    static HELPER: OnceLock<Option<&'static Helper>> = OnceLock::new();
    *HELPER.get_or_init(|| {
        if thread::available_parallelism().map_or(1, usize::from) < 2 {
            return None;
        }
        let helper: &'static Helper = Box::leak(Box::default());
        let started = thread::Builder::new().name("sockets".into()).spawn(|| helper.run());
        started.ok().map(|_| helper)
    })
}

/// Sends each piece to its descriptor. Returns how many bytes each took, or None where the connection is broken.
pub fn send_each(py: Python<'_>, sends: &[(i32, Bytes)]) -> Vec<Option<usize>> {
    let count = sends.len();
    let large = sends.iter().map(|(_, data)| data.len()).sum::<usize>() / LARGE_BYTES;
    if count + STEP * large < SHARED_MIN {
        return sends.iter().map(|(socket, data)| send(*socket, data)).collect();
    }
    let piece = |(socket, data): &(i32, Bytes)| Piece {
        socket: *socket,
        data: data.as_ptr(),
        size: data.len(),
        sent: AtomicIsize::new(0),
    };
    let (pieces, step) = (sends.iter().map(piece).collect(), if large >= count { 1 } else { STEP });
    let work = Arc::new(Work { pieces, step, next: AtomicUsize::new(0), done: AtomicUsize::new(0) });
    py.detach(|| {
        if let Some(helper) = helper() {
            *helper.work.lock().unwrap() = Some(work.clone());
            helper.wake.notify_one();
        }
        work.take_part();
        while work.done.load(Ordering::Acquire) < count {
            thread::yield_now();
        }
    });
    work.pieces.iter().map(|piece| usize::try_from(piece.sent.load(Ordering::Relaxed)).ok()).collect()
}

//! Frees large containers on a thread of their own: a million elements would stop the event loop for 100 ms or more.

use std::sync::mpsc::{Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::{mem, process, thread};

/// To free so many elements takes about as long as to wake the thread.
const ELEMENTS_INLINE: usize = 128;

type Garbage = Box<dyn Send>;

/// With the id of the process that started the thread, since a forked child needs its own.
static QUEUE: Mutex<Option<(u32, Sender<Garbage>)>> = Mutex::new(None);

pub fn free(elements: usize, garbage: impl Send + 'static) {
    if elements <= ELEMENTS_INLINE {
        return;
    }
    let mut queue = QUEUE.lock().unwrap_or_else(PoisonError::into_inner);
    mem::forget(queue.take_if(|(owner, _)| *owner != process::id()));
    let (_, sender) = queue.get_or_insert_with(|| {
        let (sender, receiver) = channel();
        // If there can be no thread, `send` fails, and the garbage is freed here.
        let _ = thread::Builder::new().name("reclaim".into()).spawn(move || receiver.iter().for_each(drop));
        (process::id(), sender)
    });
    let _ = sender.send(Box::new(garbage));
}

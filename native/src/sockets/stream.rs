//! The bytes of one connection, with or without TLS: what arrives, what waits to be sent, and what was acknowledged.
//!
//! Encryption makes a private copy of the output, so a large write is encrypted in slices as the kernel accepts them.
//! The rest waits as cleartext, which connections can share.

use std::io::{ErrorKind, Read};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsRawFd, RawFd};

use bytes::Bytes;

use super::backlog::Backlog;
use super::shared::SharedOutput;
use super::tls::Tls;
use crate::system;

/// The bounds of the cleartext that is encrypted at once. The lower bound is one full TLS record.
const SLICE_BYTES_MIN: usize = 16 << 10;
const SLICE_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq)]
enum Sending {
    Open,
    Draining, // the close_notify follows the cleartext
    Ending,   // the FIN follows the backlog
    Ended,
}

pub struct Stream {
    socket: Option<TcpStream>, // None once it is closed. The calls that are made here also serve a Unix socket
    pub tls: Option<Box<Tls>>,
    backlog: Option<Box<Backlog>>,   // None if it is empty, as it nearly always is
    cleartext: Option<Box<Backlog>>, // waits for encryption, and follows `backlog`. None if it is empty
    pub shared: Option<SharedOutput>,
    sending: Sending,
    sent: u64,         // bytes that the kernel took
    written: u64,      // bytes that were written here, so before encryption
    acknowledged: u64, // of `written`
    uncounted: u64,    // the part of `written` that precedes `restart_count`
    /// False if the next read would block.
    pub is_readable: bool,
    /// The client's FIN waits behind the data. No further event will announce it.
    pub is_hung_up: bool,
    /// A FIN or a close_notify was read.
    pub has_input_ended: bool,
    pub is_broken: bool,
}

/// Sends what fits. None if the connection is broken.
pub fn send(socket: RawFd, data: &[u8]) -> Option<usize> {
    match system::send(socket, data) {
        Ok(count) => Some(count),
        Err(error) => (error.kind() == ErrorKind::WouldBlock).then_some(0),
    }
}

impl Stream {
    /// The socket must be non-blocking.
    pub fn new(socket: TcpStream) -> Stream {
        Stream {
            socket: Some(socket),
            tls: None,
            backlog: None,
            cleartext: None,
            shared: None,
            sending: Sending::Open,
            sent: 0,
            written: 0,
            acknowledged: 0,
            uncounted: 0,
            is_readable: false,
            is_hung_up: false,
            has_input_ended: false,
            is_broken: false,
        }
    }

    pub fn socket(&self) -> Option<&TcpStream> {
        self.socket.as_ref()
    }

    pub fn unsent_bytes(&self) -> usize {
        self.backlogs().map(Backlog::size).sum()
    }

    /// The part of `unsent_bytes` that is stored once for several connections.
    pub fn shared_bytes(&self) -> usize {
        self.backlogs().map(Backlog::shared_size).sum()
    }

    fn backlogs(&self) -> impl Iterator<Item = &Backlog> {
        self.backlog.as_deref().into_iter().chain(self.cleartext.as_deref())
    }

    /// One read. Returns the bytes as they came from the network.
    pub fn read<'a>(&mut self, buffer: &'a mut [u8]) -> &'a [u8] {
        let Some(mut socket) = self.socket.as_ref() else { return &[] };
        match socket.read(buffer) {
            Ok(0) => self.has_input_ended = true,
            Ok(count) => {
                self.is_readable = count == buffer.len() || self.is_hung_up;
                return &buffer[..count];
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_readable = false,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(_) => self.is_broken = true,
        }
        &[]
    }

    /// Encrypts the data if need be, and sends or keeps it.
    pub fn write(&mut self, data: Bytes) {
        if let Some(records) = self.seal(data) {
            self.write_records(records);
        }
    }

    /// The bytes for the network. None if nothing more may be sent, or if the stream sends the data itself, in slices.
    pub fn seal(&mut self, data: Bytes) -> Option<Bytes> {
        if self.sending != Sending::Open || self.is_broken {
            return None;
        }
        self.written += data.len() as u64;
        if self.tls.is_none() {
            return Some(data);
        }
        if self.cleartext.is_none() && (data.len() <= SLICE_BYTES_MIN || data.len() <= self.slice_bytes()) {
            return self.encrypt(&data);
        }
        let sent = if self.cleartext.is_none() { self.write_slices(&data) } else { 0 };
        if sent < data.len() {
            self.cleartext.get_or_insert_default().push(data, sent, self.shared.as_ref());
        }
        None
    }

    fn encrypt(&mut self, data: &[u8]) -> Option<Bytes> {
        let position = self.sent + self.backlog.as_deref().map_or(0, Backlog::size) as u64;
        let records = self.tls.as_mut()?.seal(data, position);
        self.is_broken = records.is_none();
        records
    }

    /// How much cleartext to encrypt now: about as much as the kernel accepts, or none while records wait.
    fn slice_bytes(&self) -> usize {
        let socket = self.socket.as_ref().filter(|_| self.backlog.is_none() && !self.is_broken);
        socket.map_or(0, |socket| system::send_room(socket).unwrap_or(0).clamp(SLICE_BYTES_MIN, SLICE_BYTES_MAX))
    }

    /// Encrypts and sends the data until the socket is full. Returns how many bytes it has encrypted.
    fn write_slices(&mut self, data: &[u8]) -> usize {
        let mut done = 0;
        while done < data.len()
            && let count @ 1.. = self.slice_bytes().min(data.len() - done)
            && let Some(records) = self.encrypt(&data[done..done + count])
        {
            self.write_records(records);
            done += count;
        }
        done
    }

    /// The descriptor, if no earlier bytes wait for it.
    pub fn idle_descriptor(&self) -> Option<RawFd> {
        self.socket.as_ref().filter(|_| self.backlog.is_none()).map(AsRawFd::as_raw_fd)
    }

    pub fn write_records(&mut self, records: Bytes) {
        if !records.is_empty() && matches!(self.sending, Sending::Open | Sending::Draining) {
            let sent = self.idle_descriptor().map_or(Some(0), |descriptor| send(descriptor, &records));
            self.on_sent(records, sent);
        }
    }

    /// Takes the outcome of `send`, and keeps the rest.
    pub fn on_sent(&mut self, records: Bytes, sent: Option<usize>) {
        let Some(count) = sent else {
            self.is_broken = true;
            return;
        };
        self.sent += count as u64;
        if count < records.len() {
            let shared = self.shared.as_ref().filter(|_| self.tls.is_none());
            self.backlog.get_or_insert_default().push(records, count, shared);
        }
    }

    /// Sends as much of the backlog as fits.
    pub fn flush(&mut self) {
        let (Some(socket), Some(backlog)) = (&self.socket, &mut self.backlog) else { return };
        while let Some(front) = backlog.front() {
            let Some(count) = send(socket.as_raw_fd(), front) else {
                self.is_broken = true;
                return;
            };
            let is_full = count < front.len();
            self.sent += count as u64;
            backlog.advance(count);
            if is_full {
                return;
            }
        }
        self.backlog = None;
        self.flush_cleartext();
        self.maybe_shut_down();
    }

    fn flush_cleartext(&mut self) {
        let Some(mut cleartext) = self.cleartext.take() else { return };
        while let Some(count @ 1..) = cleartext.front().map(|front| self.write_slices(front)) {
            cleartext.advance(count);
        }
        self.cleartext = Some(cleartext).filter(|left| left.size() > 0);
    }

    /// Notifies the client that nothing follows what was written. Idempotent.
    pub fn end_output(&mut self) {
        if self.sending == Sending::Open {
            self.sending = Sending::Draining;
            self.maybe_shut_down();
        }
    }

    fn maybe_shut_down(&mut self) {
        if self.sending == Sending::Draining && self.cleartext.is_none() {
            if let Some(records) = self.tls.as_mut().map(|tls| tls.close_notify()) {
                self.write_records(records);
            }
            self.sending = Sending::Ending;
        }
        if let (Sending::Ending, None, Some(socket)) = (self.sending, &self.backlog, &self.socket) {
            self.sending = Sending::Ended;
            let _ = socket.shutdown(Shutdown::Write); // if the client has gone, the next read says so
        }
    }

    /// How many of the written bytes the client's machine has confirmed, at least: those that left the kernel's queue.
    pub fn acknowledged_bytes(&mut self) -> u64 {
        if let Some(queued) = self.socket.as_ref().and_then(system::queued_bytes) {
            let arrived = self.sent.saturating_sub(queued);
            let count = self.tls.as_mut().map_or(arrived, |tls| tls.cleartext_bytes_within(arrived));
            self.acknowledged = self.acknowledged.max(count);
        }
        self.acknowledged.saturating_sub(self.uncounted)
    }

    /// Excludes everything that has been written so far from `acknowledged_bytes`.
    pub fn restart_count(&mut self) {
        self.uncounted = self.written;
    }

    /// Drops what waits. The connection closes when the caller drops the socket.
    pub fn release(&mut self) -> Option<TcpStream> {
        self.acknowledged_bytes();
        (self.sending, self.backlog, self.cleartext, self.tls) = (Sending::Ended, None, None, None);
        self.socket.take()
    }
}

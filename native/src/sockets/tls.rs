//! The TLS of one connection, without I/O: records in and data out, and the other way.
//!
//! rustls serves a client if it accepts its hello. Otherwise its alert is dropped, and OpenSSL gets the same bytes and
//! keeps the connection (decision 45). The client has received nothing by then, so it sees one ordinary handshake.

use std::sync::Arc;

use bytes::Bytes;
use pyo3::{Py, PyAny};
use rustls::ServerConnection;

use super::certificates::TlsConfig;
use super::proxy_header::has_signature;
use super::tls_sessions::{Failure, NOT_TLS, OpenSsl, Session};
use crate::errors::caught;

/// Twice the longest hello that rustls reads. Real ones have 2 KiB.
const HELLO_BYTES_MAX: usize = 128 << 10;

/// A point in the output, counted in both forms.
#[derive(Clone, Copy, Default)]
struct Position {
    sealed: u64,
    cleartext: u64,
}

/// What is needed to begin again with OpenSSL.
struct Fallback {
    make_session: Arc<Py<PyAny>>,
    hello: Vec<u8>, // all input so far
}

pub struct Tls {
    session: Box<dyn Session>,
    fallback: Option<Fallback>, // until rustls has answered
    written: Position,          // the end of the last data
    awaited: Position,          // an earlier end, for a client that never catches up with the last
}

impl Tls {
    pub fn new(config: &TlsConfig) -> Result<Tls, Failure> {
        let Some(rustls) = &config.rustls else { return Ok(Tls::with(OpenSsl::new(&config.fallback)?, None)) };
        let mut session = ServerConnection::new(rustls.clone()).map_err(|error| Failure("other", error.to_string()))?;
        session.set_buffer_limit(None); // the stream's backlog has the limits
        Ok(Tls::with(session, Some(Fallback { make_session: config.fallback.clone(), hello: Vec::new() })))
    }

    fn with(session: impl Session + 'static, fallback: Option<Fallback>) -> Tls {
        Tls { session: Box::new(session), fallback, written: Position::default(), awaited: Position::default() }
    }

    pub fn is_handshaking(&self) -> bool {
        !self.session.is_established()
    }

    pub fn calls_python(&self) -> bool {
        self.session.calls_python()
    }

    /// Appends the data of the records. True after the client's close_notify. Send `take_records` next, in any case.
    pub fn open(&mut self, records: &[u8], data: &mut Vec<u8>) -> Result<bool, Failure> {
        match caught(|| self.decrypt_or_fall_back(records, data)) {
            Ok(Err(_)) if has_signature(records) => Err(Failure("proxied", String::new())),
            Ok(outcome) => outcome,
            Err(panic) => Err(Failure("other", panic)),
        }
    }

    fn decrypt_or_fall_back(&mut self, records: &[u8], data: &mut Vec<u8>) -> Result<bool, Failure> {
        let outcome = self.session.decrypt(records, data);
        let Some(mut fallback) = self.fallback.take() else { return outcome };
        fallback.hello.extend_from_slice(records);
        let is_refused = matches!(outcome, Err(Failure(kind, _)) if kind != NOT_TLS);
        if is_refused {
            self.session = Box::new(OpenSsl::new(&fallback.make_session)?);
            return self.session.decrypt(&fallback.hello, data);
        }
        if fallback.hello.len() <= HELLO_BYTES_MAX {
            self.fallback = Some(fallback);
        }
        outcome
    }

    /// The records for the data. `position` counts all earlier bytes for the network. None if the session has failed.
    pub fn seal(&mut self, data: &[u8], position: u64) -> Option<Bytes> {
        self.session.encrypt(data)?;
        let records = self.take_records();
        self.written =
            Position { sealed: position + records.len() as u64, cleartext: self.written.cleartext + data.len() as u64 };
        (!records.is_empty()).then_some(records)
    }

    pub fn close_notify(&mut self) -> Bytes {
        self.session.close();
        self.take_records()
    }

    pub fn take_records(&mut self) -> Bytes {
        let records = self.session.take_records();
        if !records.is_empty() {
            self.fallback = None;
        }
        records
    }

    /// How much data a client has at least, if so many bytes of the records have arrived. It may say less than before.
    pub fn cleartext_bytes_within(&mut self, arrived: u64) -> u64 {
        if arrived >= self.written.sealed {
            self.awaited = self.written;
        }
        if arrived < self.awaited.sealed {
            return 0;
        }
        std::mem::replace(&mut self.awaited, self.written).cleartext
    }
}

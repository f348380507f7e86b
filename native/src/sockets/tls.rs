//! The TLS of one connection, without I/O: records in and data out, and the other way.

use std::io::{BufRead, Write};
use std::sync::Arc;

use bytes::Bytes;
use rustls::{CertificateError, Error, InvalidMessage, PeerIncompatible, ServerConfig, ServerConnection};

use super::proxy_header::has_signature;
use crate::errors::caught;

/// A point in the output, counted in both forms.
#[derive(Clone, Copy, Default)]
struct Position {
    sealed: u64,
    plain: u64,
}

pub struct Tls {
    session: ServerConnection,
    written: Position, // the end of the last data
    awaited: Position, // an earlier end, for a client that never catches up with the last
}

/// Why a connection's TLS has failed: a kind that runtime/clients/ports.py knows, and details for the log.
pub struct Failure(pub &'static str, pub String);

impl Tls {
    pub fn new(config: Arc<ServerConfig>) -> Result<Tls, Error> {
        let mut session = ServerConnection::new(config)?;
        session.set_buffer_limit(None); // the stream's backlog has the limits
        Ok(Tls { session, written: Position::default(), awaited: Position::default() })
    }

    pub fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    /// Appends the data of the records. True after the client's close_notify. Send `take_records` next, in any case.
    pub fn open(&mut self, records: &[u8], data: &mut Vec<u8>) -> Result<bool, Failure> {
        match caught(|| self.process(records, data)) {
            Ok(Err(_)) if has_signature(records) => Err(Failure("proxied", String::new())),
            Ok(outcome) => outcome.map_err(failure_of),
            Err(panic) => Err(Failure("other", panic)),
        }
    }

    fn process(&mut self, mut records: &[u8], data: &mut Vec<u8>) -> Result<bool, Error> {
        while !records.is_empty() {
            self.session.read_tls(&mut records).map_err(|error| Error::General(error.to_string()))?;
            let has_closed = self.session.process_new_packets()?.peer_has_closed();
            let mut reader = self.session.reader();
            while let Ok(piece @ [_, ..]) = reader.fill_buf() {
                let count = piece.len();
                data.extend_from_slice(piece);
                reader.consume(count);
            }
            if has_closed {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The records for the data. `position` counts all earlier bytes for the network. None if the session has failed.
    pub fn seal(&mut self, data: &[u8], position: u64) -> Option<Bytes> {
        self.session.writer().write_all(data).ok()?;
        let records = self.take_records();
        self.written =
            Position { sealed: position + records.len() as u64, plain: self.written.plain + data.len() as u64 };
        (!records.is_empty()).then_some(records)
    }

    pub fn close_notify(&mut self) -> Bytes {
        self.session.send_close_notify();
        self.take_records()
    }

    pub fn take_records(&mut self) -> Bytes {
        let mut records = Vec::new();
        while self.session.wants_write() && self.session.write_tls(&mut records).is_ok() {}
        records.into()
    }

    /// How much data a client has at least, if so many bytes of the records have arrived. It may say less than before.
    pub fn plain_bytes_within(&mut self, arrived: u64) -> u64 {
        if arrived >= self.written.sealed {
            self.awaited = self.written;
        }
        if arrived < self.awaited.sealed {
            return 0;
        }
        std::mem::replace(&mut self.awaited, self.written).plain
    }
}

/// The words are OpenSSL's, as in the log of the links between nodes.
fn failure_of(error: Error) -> Failure {
    use {InvalidMessage::*, PeerIncompatible::*};
    match error {
        Error::InvalidMessage(InvalidContentType | UnknownProtocolVersion) => Failure("plain", String::new()),
        Error::NoCertificatesPresented => Failure("anonymous", String::new()),
        Error::InvalidCertificate(CertificateError::Other(reason)) => Failure("refused", reason.to_string()),
        Error::PeerIncompatible(NoCipherSuitesInCommon) => Failure("other", "no shared cipher".into()),
        Error::PeerIncompatible(Tls12NotOffered | Tls12NotOfferedOrEnabled | SignatureAlgorithmsExtensionRequired) => {
            Failure("other", "unsupported protocol".into())
        }
        Error::AlertReceived(alert) => {
            let version = if u8::from(alert) < 48 { "sslv3" } else { "tlsv1" };
            Failure("other", format!("{version} alert{}", words_of(&format!("{alert:?}"))))
        }
        other => Failure("other", other.to_string()),
    }
}

/// " unknown ca" for "UnknownCA".
fn words_of(name: &str) -> String {
    let (mut words, mut was_capital) = (String::new(), false);
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !was_capital {
            words.push(' ');
        }
        was_capital = letter.is_ascii_uppercase();
        words.push(letter.to_ascii_lowercase());
    }
    words
}

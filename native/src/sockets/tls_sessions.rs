//! The two implementations of a TLS session: rustls, and Python's OpenSSL (runtime/security/fallback.py).

use std::io::{BufRead, Write};

use bytes::Bytes;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use rustls::{CertificateError, Error, InvalidMessage, ServerConnection};

/// Why a connection's TLS has failed: a kind that runtime/security/tls.py knows, and details for the log.
pub struct Failure(pub &'static str, pub String);

/// The kind of failure of a client that does not speak TLS.
pub const NOT_TLS: &str = "plain";

/// Any call may produce records for the client, which wait for `take_records`.
pub trait Session: Send + Sync {
    /// True if `encrypt` runs Python code.
    fn calls_python(&self) -> bool;

    fn is_established(&self) -> bool;

    /// Appends the data of the records. True after the client's close_notify.
    fn decrypt(&mut self, records: &[u8], data: &mut Vec<u8>) -> Result<bool, Failure>;

    /// None if the session has failed.
    fn encrypt(&mut self, data: &[u8]) -> Option<()>;

    fn close(&mut self);

    fn take_records(&mut self) -> Bytes;
}

// --- rustls -----------------------------------------------------------------------------------------------------------

impl Session for ServerConnection {
    fn calls_python(&self) -> bool {
        false
    }

    fn is_established(&self) -> bool {
        !self.is_handshaking()
    }

    fn decrypt(&mut self, mut records: &[u8], data: &mut Vec<u8>) -> Result<bool, Failure> {
        while !records.is_empty() {
            self.read_tls(&mut records).map_err(|error| Failure("other", error.to_string()))?;
            let has_closed = self.process_new_packets().map_err(failure_of)?.peer_has_closed();
            let mut reader = self.reader();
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

    fn encrypt(&mut self, data: &[u8]) -> Option<()> {
        self.writer().write_all(data).ok()
    }

    fn close(&mut self) {
        self.send_close_notify();
    }

    fn take_records(&mut self) -> Bytes {
        let mut records = Vec::new();
        while self.wants_write() && self.write_tls(&mut records).is_ok() {}
        records.into()
    }
}

/// The words are OpenSSL's, as in the log of the links between nodes.
fn failure_of(error: Error) -> Failure {
    use InvalidMessage::{InvalidContentType, UnknownProtocolVersion};
    match error {
        Error::InvalidMessage(InvalidContentType | UnknownProtocolVersion) => Failure(NOT_TLS, String::new()),
        Error::NoCertificatesPresented => Failure("anonymous", String::new()),
        Error::InvalidCertificate(CertificateError::Other(reason)) => Failure("refused", reason.to_string()),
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

// --- OpenSSL ----------------------------------------------------------------------------------------------------------

pub struct OpenSsl {
    session: Py<PyAny>,
    is_established: bool,
}

impl OpenSsl {
    pub fn new(make_session: &Py<PyAny>) -> Result<OpenSsl, Failure> {
        let session = in_python(|py| make_session.call0(py))?;
        Ok(OpenSsl { session, is_established: false })
    }
}

impl Session for OpenSsl {
    fn calls_python(&self) -> bool {
        true
    }

    fn is_established(&self) -> bool {
        self.is_established
    }

    fn decrypt(&mut self, records: &[u8], data: &mut Vec<u8>) -> Result<bool, Failure> {
        in_python(|py| {
            let session = self.session.bind(py);
            data.extend_from_slice(session.call_method1(intern!(py, "decrypt"), (records,))?.extract()?);
            self.is_established = session.getattr(intern!(py, "is_established"))?.is_truthy()?;
            session.getattr(intern!(py, "has_input_ended"))?.is_truthy()
        })
    }

    fn encrypt(&mut self, data: &[u8]) -> Option<()> {
        in_python(|py| self.session.call_method1(py, intern!(py, "encrypt"), (data,)).map(drop)).ok()
    }

    fn close(&mut self) {
        let _ = in_python(|py| self.session.call_method0(py, intern!(py, "close")));
        // a FIN follows in any case
    }

    fn take_records(&mut self) -> Bytes {
        let records = in_python(|py| {
            let records = self.session.bind(py).call_method0(intern!(py, "take_records"))?;
            Ok(records.extract::<PyBackedBytes>()?)
        });
        records.map(Bytes::from_owner).unwrap_or_default()
    }
}

/// Runs a call of Python. The text of its exception is the reason for the log.
fn in_python<T>(call: impl FnOnce(Python<'_>) -> PyResult<T>) -> Result<T, Failure> {
    Python::attach(|py| call(py).map_err(|error| Failure("other", error.value(py).to_string())))
}

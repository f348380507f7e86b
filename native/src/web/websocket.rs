//! The server's side of an open WebSocket (RFC 6455): a client's bytes become messages, and messages become frames.
//!
//! tungstenite has the protocol. It is given whole frames only, and its state is dropped between messages: so an idle
//! connection holds no buffer, and a frame's header alone reserves no memory.
//!
//! A node's frame is not masked. So a message to ten thousand clients is encoded once.
//!
//! tungstenite does not know permessage-deflate (RFC 7692), and is shown a compressed message as a binary one. Python
//! inflates it when the connection has its turn (wire/pusher/deflate.py): a poll feeds all readers, and is not paced.

use std::borrow::Cow;
use std::io::{self, Cursor, Read, Write};

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyString};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};
use tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Error, Message};

use super::input::Input;
use crate::errors::caught;

const CONTROL_BYTES_MAX: usize = 125;
/// tungstenite allocates and clears so much for each read. Most messages of clients are shorter.
const READ_BYTES: usize = 512;
/// In a frame's first byte.
const RSV1: u8 = 0x40;
const OPCODE: u8 = 0x0f;

/// What the protocol itself replies: pongs, and perhaps the frame that closes the connection.
#[pyclass(frozen, get_all, module = "riverbus._native")]
pub struct Answer {
    frames: Vec<u8>,
}

/// A whole message that is still compressed.
#[pyclass(frozen, get_all, module = "riverbus._native")]
pub struct Deflated {
    payload: Py<PyBytes>,
    is_text: bool,
}

#[pyclass(module = "riverbus._native")]
pub struct WebSocketReader {
    input: Input,
    framer: Framer,
}

#[pymethods]
impl WebSocketReader {
    #[new]
    #[pyo3(signature = (message_bytes_max, piece_bytes, allows_deflate = false))]
    fn new(message_bytes_max: usize, piece_bytes: usize, allows_deflate: bool) -> Self {
        WebSocketReader {
            input: Input::default(),
            framer: Framer { message_bytes_max, piece_bytes, allows_deflate, ..Framer::default() },
        }
    }

    fn receive_data<'py>(this: &Bound<'py, Self>, data: &[u8]) -> PyResult<Bound<'py, PyList>> {
        let (py, mut items) = (this.py(), Vec::new());
        let mut reader = this.borrow_mut();
        let WebSocketReader { input, framer } = &mut *reader;
        framer.received_bytes += data.len();
        if let Err(panic) = caught(|| input.feed(data, |data| framer.read(data, &mut items))) {
            *input = Input::default();
            framer.fail(CloseCode::Error, &panic, &mut items);
        }
        if items.is_empty() && !data.is_empty() && !framer.is_over {
            items.push(Item::Answer(Vec::new())); // any bytes show that the client is alive, and may be held
        }
        drop(reader);
        let list = PyList::empty(py);
        for item in items {
            match item {
                Item::Message(Message::Text(text)) => list.append(PyString::new(py, &text))?,
                Item::Message(binary) => list.append(PyBytes::new(py, &binary.into_data()))?,
                Item::Deflated(message, kind) => {
                    let payload = PyBytes::new(py, &message.into_data()).unbind();
                    list.append(Deflated { payload, is_text: kind == Data::Text })?
                }
                Item::Answer(frames) => list.append(Answer { frames })?,
            }
        }
        Ok(list)
    }

    fn fail(&mut self, code: u16, reason: &str) -> Answer {
        self.input = Input::default();
        self.framer.end();
        Answer { frames: close_frame(code, reason) }
    }

    fn take_received_bytes(&mut self) -> usize {
        std::mem::take(&mut self.framer.received_bytes)
    }

    #[getter]
    fn allows_deflate(&self) -> bool {
        self.framer.allows_deflate
    }

    #[getter]
    fn has_more(&self) -> bool {
        self.framer.has_more
    }

    #[getter]
    fn is_over(&self) -> bool {
        self.framer.is_over
    }

    #[getter]
    fn held_bytes(&self) -> usize {
        self.input.len() + self.framer.begun_bytes.unwrap_or(0)
    }

    #[getter]
    fn message_bytes_max(&self) -> usize {
        self.framer.message_bytes_max
    }

    #[setter]
    fn set_message_bytes_max(&mut self, bytes: usize) {
        self.framer.message_bytes_max = bytes;
    }
}

/// A whole message in one frame.
#[pyfunction]
#[pyo3(signature = (payload, is_text = true, is_deflated = false))]
pub fn data_frame<'py>(py: Python<'py>, payload: &[u8], is_text: bool, is_deflated: bool) -> Bound<'py, PyBytes> {
    let mut frame = frame(OpCode::Data(if is_text { Data::Text } else { Data::Binary }), payload);
    if is_deflated {
        frame[0] |= RSV1;
    }
    PyBytes::new(py, &frame)
}

/// A reason that is too long for a control frame is cut.
#[pyfunction]
pub fn close_frame(code: u16, reason: &str) -> Vec<u8> {
    let size = (0..=reason.len().min(CONTROL_BYTES_MAX - 2)).rfind(|at| reason.is_char_boundary(*at)).unwrap_or(0);
    frame(OpCode::Control(Control::Close), &[&code.to_be_bytes(), &reason.as_bytes()[..size]].concat())
}

fn frame(opcode: OpCode, payload: &[u8]) -> Vec<u8> {
    let (header, size) = (FrameHeader { opcode, ..FrameHeader::default() }, payload.len() as u64);
    let mut frame = Vec::with_capacity(header.len(size) + payload.len());
    header.format(size, &mut frame).expect("a vector takes all");
    frame.extend(payload);
    frame
}

enum Item {
    Message(Message),
    Deflated(Message, Data),
    Answer(Vec<u8>),
}

/// Why the connection fails.
type Failure = (CloseCode, String);

#[derive(Default)]
struct Framer {
    message_bytes_max: usize,
    /// A call begins no frame after it has consumed so much, or after a compressed message, which may stand for more.
    piece_bytes: usize,
    allows_deflate: bool,
    /// The kind of the present message, if it is compressed.
    deflated: Option<Data>,
    received_bytes: usize,
    /// Of the fragments so far, while a message is incomplete.
    begun_bytes: Option<usize>,
    context: Option<Box<WebSocketContext>>,
    has_more: bool,
    is_over: bool,
}

impl Framer {
    fn read(&mut self, data: &mut &[u8], items: &mut Vec<Item>) {
        let size = data.len();
        self.has_more = false;
        while !data.is_empty() && !self.is_over {
            if size - data.len() >= self.piece_bytes || matches!(items.last(), Some(Item::Deflated(..))) {
                self.has_more = true;
                break;
            }
            match self.frame(data, items) {
                Ok(0) => break,
                Ok(consumed) => *data = &data[consumed..],
                Err((code, reason)) => self.fail(code, &reason, items),
            }
        }
        if self.is_over {
            (*data, self.begun_bytes) = (&[], None);
        }
        if self.begun_bytes.is_none() {
            self.context = None;
        }
    }

    /// Returns the size of the frame at the start of `data`, or 0 if more of it must come.
    fn frame(&mut self, data: &[u8], items: &mut Vec<Item>) -> Result<usize, Failure> {
        let mut cursor = Cursor::new(data);
        let Some((header, length)) = FrameHeader::parse(&mut cursor).map_err(failure)? else { return Ok(0) };
        let length = self.admit(&header, length)?;
        let Some(frame) = data.get(..cursor.position() as usize + length) else { return Ok(0) };
        if matches!(header.opcode, OpCode::Data(_)) {
            self.begun_bytes = (!header.is_final).then(|| self.begun_bytes.unwrap_or(0) + length);
        }
        let mut frame = Cow::from(frame);
        if let OpCode::Data(kind @ (Data::Text | Data::Binary)) = header.opcode {
            self.deflated = (header.rsv1 && self.allows_deflate).then_some(kind);
            if self.deflated.is_some() {
                frame.to_mut()[0] = frame[0] & !(RSV1 | OPCODE) | u8::from(OpCode::Data(Data::Binary));
            }
        }
        let context = self.context.get_or_insert_with(|| {
            let config = WebSocketConfig::default().max_message_size(None).max_frame_size(None);
            let config = config.read_buffer_size(READ_BYTES);
            Box::new(WebSocketContext::new(Role::Server, Some(config)))
        });
        let mut wire = Wire { input: &frame, output: Vec::new() };
        loop {
            match context.read(&mut wire) {
                Ok(message @ (Message::Text(_) | Message::Binary(_))) => items.push(match self.deflated {
                    Some(kind) => Item::Deflated(message, kind),
                    None => Item::Message(message),
                }),
                Ok(_) => {} // the next read writes the answer to a control frame
                Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(Error::ConnectionClosed) => {
                    self.is_over = true;
                    break;
                }
                Err(error) => return Err(failure(error)),
            }
        }
        answer(wire.output, items);
        Ok(frame.len())
    }

    /// Refuses a frame by its header, before its payload is held.
    fn admit(&self, header: &FrameHeader, length: u64) -> Result<usize, Failure> {
        let (length, bytes_max) = (usize::try_from(length).unwrap_or(usize::MAX), self.message_bytes_max);
        match header.opcode {
            _ if header.mask.is_none() => Err((CloseCode::Protocol, "a client must mask its frames".into())),
            OpCode::Control(_) if length > CONTROL_BYTES_MAX => Err((
                CloseCode::Protocol,
                format!("a control frame must have at most {CONTROL_BYTES_MAX} bytes, got {length}"),
            )),
            OpCode::Data(_) if length.saturating_add(self.begun_bytes.unwrap_or(0)) > bytes_max => {
                Err((CloseCode::Size, format!("a message must have at most {bytes_max} bytes, got more")))
            }
            _ => Ok(length),
        }
    }

    fn fail(&mut self, code: CloseCode, reason: &str, items: &mut Vec<Item>) {
        self.end();
        answer(close_frame(code.into(), reason), items);
    }

    fn end(&mut self) {
        (self.is_over, self.has_more, self.begun_bytes, self.context) = (true, false, None, None);
    }
}

fn failure(error: Error) -> Failure {
    match error {
        Error::Utf8(_) => (CloseCode::Invalid, "a text must be UTF-8".into()),
        Error::Protocol(error) => (CloseCode::Protocol, error.to_string()),
        error => (CloseCode::Error, error.to_string()),
    }
}

fn answer(frames: Vec<u8>, items: &mut Vec<Item>) {
    match items.last_mut() {
        _ if frames.is_empty() => {}
        Some(Item::Answer(earlier)) => earlier.extend(frames),
        _ => items.push(Item::Answer(frames)),
    }
}

/// What tungstenite takes for a socket.
struct Wire<'a> {
    input: &'a [u8],
    output: Vec<u8>,
}

impl Read for Wire<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.input.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.input.read(buffer)
    }
}

impl Write for Wire<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.output.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

//! Writes to many outputs in one call.

use bytes::Bytes;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyTuple};
use pyo3::{PyTraverseError, PyVisit, intern};

use super::helper;
use super::shared::borrowed;
use super::socket::Socket;

/// The base class of an `Output` whose `write` only passes the bytes on to a socket, so that it need not be called.
#[pyclass(subclass, module = "riverbus._native")]
pub struct SocketOutput {
    #[pyo3(get, set)]
    direct: Option<Py<Socket>>,
    #[pyo3(get, set)]
    unsent_bytes_min: usize,
}

#[pymethods]
impl SocketOutput {
    #[new]
    #[pyo3(signature = (*_arguments, **_options))]
    fn new(_arguments: &Bound<'_, PyTuple>, _options: Option<&Bound<'_, PyDict>>) -> Self {
        SocketOutput { direct: None, unsent_bytes_min: usize::MAX }
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.direct)
    }

    fn __clear__(&mut self) {
        self.direct = None;
    }
}

/// The socket of an output, and how many unsent bytes the output wants to hear of.
fn socket_of<'py>(output: &Bound<'py, PyAny>) -> Option<(Bound<'py, Socket>, usize)> {
    if let Ok(socket) = output.cast_exact::<Socket>() {
        return Some((socket.clone(), usize::MAX));
    }
    let base = output.cast::<SocketOutput>().ok()?.borrow();
    Some((base.direct.as_ref()?.bind(output.py()).clone(), base.unsent_bytes_min))
}

#[pyfunction]
pub fn write_each<'py>(
    py: Python<'py>,
    outputs: Vec<Bound<'py, PyAny>>,
    pieces: Vec<Bound<'py, PyBytes>>,
) -> PyResult<()> {
    if outputs.len() != pieces.len() {
        return Err(PyValueError::new_err("each output needs one piece"));
    }
    // No Python runs until the claimed sockets are written, so none of their descriptors can be closed meanwhile.
    let (mut claimed, mut sends, mut others) = (Vec::new(), Vec::<(i32, Bytes)>::new(), Vec::new());
    let mut troubled = Vec::new();
    for (output, piece) in outputs.iter().zip(pieces) {
        match socket_of(output) {
            Some((socket, unsent_min)) if socket.borrow().can_be_claimed() => {
                let send = socket.borrow_mut().claim(borrowed(piece));
                match send {
                    Some(send) => {
                        sends.push(send);
                        claimed.push((output, socket, unsent_min));
                    }
                    None => troubled.push((output, socket, unsent_min)),
                }
            }
            _ => others.push((output, piece)),
        }
    }
    let counts = helper::send_each(py, &sends);
    for ((each, (_, records)), sent) in claimed.into_iter().zip(sends).zip(counts) {
        if !each.1.borrow_mut().on_sent(records, sent) {
            troubled.push(each);
        }
    }
    for (output, socket, unsent_min) in troubled {
        Socket::settle(&socket)?;
        let unsent = socket.borrow().get_write_buffer_size();
        if unsent >= unsent_min {
            output.call_method1(intern!(py, "on_unsent"), (unsent,))?;
        }
    }
    for (output, piece) in others {
        output.call_method1(intern!(py, "write"), (piece,))?;
    }
    Ok(())
}

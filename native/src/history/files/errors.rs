//! The errors for a file of a tree that cannot be read.

use std::fmt::Display;
use std::io;
use std::path::Path;

use pyo3::prelude::*;

use crate::errors::{HistoryDamaged, os_error};

pub fn damaged(path: &Path, reason: impl Display) -> PyErr {
    HistoryDamaged::new_err(format!("cannot read {}: {reason}", path.display()))
}

/// A lack of descriptors or of memory says nothing about the file.
pub fn unreadable(path: &Path) -> impl Fn(io::Error) -> PyErr + '_ {
    move |error| match error.raw_os_error() {
        Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM) => os_error(path)(error),
        _ => damaged(path, error),
    }
}

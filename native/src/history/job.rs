//! Work that waits for the disk. It runs on any thread, without the GIL, and takes effect on the event loop.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyOSError, PyRuntimeError};
use pyo3::prelude::*;

use crate::errors::caught;
use crate::system;

type Effect = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;
type Work = Box<dyn FnOnce(&Progress) -> PyResult<Effect> + Send>;

#[derive(Default)]
pub struct Progress {
    bytes: AtomicU64,
    is_cancelled: AtomicBool,
}

impl Progress {
    /// Fails once the job is cancelled.
    pub fn add(&self, bytes: usize) -> PyResult<()> {
        self.bytes.fetch_add(bytes as u64, Relaxed);
        if self.is_cancelled.load(Relaxed) {
            return Err(PyOSError::new_err((libc::ECANCELED, "cancelled")));
        }
        Ok(())
    }
}

#[pyclass(frozen, module = "riverbus._native")]
pub struct Job {
    work: Mutex<Option<Work>>,
    outcome: Mutex<Option<PyResult<Effect>>>,
    progress: Progress,
}

impl Job {
    pub fn new<T: Send + 'static, R: for<'py> IntoPyObject<'py>>(
        work: impl FnOnce(&Progress) -> PyResult<T> + Send + 'static,
        effect: impl FnOnce(T) -> R + Send + 'static,
    ) -> Job {
        let work: Work = Box::new(|progress| {
            progress.add(0)?;
            let result = work(progress)?;
            Ok(Box::new(|py| effect(result).into_py_any(py)))
        });
        Job { work: Mutex::new(Some(work)), outcome: Mutex::default(), progress: Progress::default() }
    }

    /// Runs at a low priority. That takes a thread of its own: one of Python's would be slow while it holds the GIL.
    pub fn in_background(self) -> Job {
        let lowered = |work: Work| -> Work {
            Box::new(|progress| {
                thread::scope(|scope| {
                    let thread = thread::Builder::new().name("riverbus-upkeep".into()).spawn_scoped(scope, || {
                        system::lower_priority();
                        outcome_of(work, progress)
                    });
                    thread?.join().expect("panics are caught")
                })
            })
        };
        Job { work: self.work.into_inner().unwrap().map(lowered).into(), ..self }
    }
}

fn outcome_of(work: Work, progress: &Progress) -> PyResult<Effect> {
    caught(|| work(progress)).unwrap_or_else(|panic| Err(PyRuntimeError::new_err(panic)))
}

#[pymethods]
impl Job {
    fn run(&self, py: Python<'_>) -> Option<PyErr> {
        let work = self.work.lock().unwrap().take()?;
        let outcome = py.detach(|| outcome_of(work, &self.progress));
        let error = outcome.as_ref().err().map(|error| error.clone_ref(py));
        *self.outcome.lock().unwrap() = Some(outcome);
        error
    }

    #[getter]
    fn has_run(&self) -> bool {
        self.outcome.lock().unwrap().is_some()
    }

    #[getter]
    fn bytes_done(&self) -> u64 {
        self.progress.bytes.load(Relaxed)
    }

    fn cancel(&self) {
        self.progress.is_cancelled.store(true, Relaxed);
    }

    fn finish(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let outcome = self.outcome.lock().unwrap().take();
        self.progress.add(0)?;
        outcome.ok_or_else(|| PyRuntimeError::new_err("the job has not run, or is finished"))??(py)
    }
}

//! The Python class `MessageCounts`: the messages that each tenant has published, and that were delivered for it.
//!
//! Its subclass in core/model/app_usage.py sets the owners, and moves the counts into its totals.

use std::mem::take;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};

use crate::owners::Owners;
use crate::runs::{Appended, Runs};

#[derive(Clone, Copy, Default)]
struct Counts {
    published: i64,
    /// Negative if more deliveries were taken back than were made since the last `take`.
    delivered: i64,
}

#[pyclass(subclass, module = "riverbus._native")]
#[derive(Default)]
pub struct MessageCounts {
    owners: Option<Py<Owners>>,
    /// By the owner's number.
    counts: Vec<Counts>,
}

impl MessageCounts {
    fn of(&mut self, name: &[u8]) -> &mut Counts {
        let number = self.owners.as_ref().map_or(0, |owners| owners.get().find(name));
        if number >= self.counts.len() {
            self.counts.resize(number + 1, Counts::default());
        }
        &mut self.counts[number]
    }
}

#[pymethods]
impl MessageCounts {
    #[new]
    fn new() -> MessageCounts {
        MessageCounts::default()
    }

    fn add_published(&mut self, name: &[u8], messages: i64) {
        self.of(name).published += messages;
    }

    fn add_runs(&mut self, py: Python<'_>, runs: &Runs) {
        for Appended { run, .. } in &runs.0 {
            self.add_published(run.channel.as_bytes(py), run.count.into());
        }
    }

    pub fn add_delivered(&mut self, name: &[u8], messages: i64) {
        self.of(name).delivered += messages;
    }

    /// Each item has a stream's name, and either a list of entries or `Entries`, whose runs end with their bodies.
    fn add_entries(&mut self, items: &Bound<'_, PyAny>) -> PyResult<()> {
        for item in items.try_iter()? {
            let (name, entries) = item?.extract::<(Bound<'_, PyBytes>, Bound<'_, PyAny>)>()?;
            let count = match entries.cast::<PyList>() {
                Ok(listed) => listed.len(),
                Err(_) => entries.get_item(0)?.try_iter()?.map(|run| run?.get_item(2)?.len()).sum::<PyResult<_>>()?,
            };
            self.add_delivered(name.as_bytes(), count as i64);
        }
        Ok(())
    }

    fn take(&mut self) -> Vec<(usize, i64, i64)> {
        let risen = self.counts.iter_mut().enumerate().filter(|(_, it)| it.published > 0 || it.delivered > 0);
        risen
            .map(|(number, it)| {
                let delivered = it.delivered.max(0);
                it.delivered -= delivered;
                (number, take(&mut it.published), delivered)
            })
            .collect()
    }

    fn assign(&mut self, owners: Py<Owners>) {
        (self.owners, self.counts) = (Some(owners), Vec::new());
    }
}

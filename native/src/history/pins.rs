//! Pages that parked readers hold. A read that begins again finds them, however small the cache is.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use pyo3::prelude::*;

use crate::history::version::{Page, Request};

/// The result of a fetch.
#[pyclass(frozen, module = "riverbus._native")]
pub struct Pin {
    _page: Arc<Page>,
}

#[derive(Default)]
pub struct Pins {
    /// By the number of flushes of the version that each was read from.
    pages: BTreeMap<(u64, Request), Weak<Page>>,
    prune_at: usize,
}

impl Pins {
    pub fn get(&self, flushes: u64, request: &Request) -> Option<Arc<Page>> {
        self.pages.get(&(flushes, request.clone()))?.upgrade()
    }

    pub fn add(&mut self, flushes: u64, request: Request, page: Arc<Page>) -> Pin {
        if self.pages.len() >= self.prune_at {
            self.pages.retain(|_, page| page.strong_count() > 0);
            self.prune_at = 2 * self.pages.len();
        }
        let page = self.get(flushes, &request).unwrap_or(page);
        self.pages.insert((flushes, request), Arc::downgrade(&page));
        Pin { _page: page }
    }
}

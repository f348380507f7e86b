//! The Python class `Ledger`: counts the memory and disk space of each tenant of a shard.
//!
//! Its subclass in core/state/accounts.py sets the tenants, and decides what their figures mean.

use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::history::rows::{PARTITIONS, catalog_partition};
use crate::owners::Owners;

#[pyclass(frozen, get_all, module = "riverbus._native")]
#[derive(Clone, Copy, Default)]
pub struct Account {
    number: usize,
    cap: i64,
    /// In memory.
    history: i64,
    streams: i64,
    keys: i64,
    /// On disk.
    disk_history: i64,
    disk_streams: i64,
}

#[pymethods]
impl Account {
    #[getter]
    fn memory(&self) -> i64 {
        self.history + self.streams + self.keys
    }

    #[getter]
    fn disk(&self) -> i64 {
        self.disk_history + self.disk_streams
    }

    #[getter]
    fn untrimmable(&self) -> i64 {
        self.streams + self.keys + self.disk_streams
    }
}

#[pyclass(subclass, module = "riverbus._native")]
pub struct Ledger {
    accounts: Vec<Account>,
    /// The owners of the names in the partitions below `cursor`, and of the others.
    owners: Option<(Py<Owners>, Py<Owners>)>,
    #[pyo3(get, set)]
    cursor: u32,
    #[pyo3(get, set)]
    has_caps: bool,
}

impl Default for Ledger {
    fn default() -> Ledger {
        Ledger { accounts: vec![Account::default()], owners: None, cursor: PARTITIONS, has_caps: false }
    }
}

#[pymethods]
impl Ledger {
    #[new]
    #[pyo3(signature = (*_of_subclass))]
    fn new(_of_subclass: &Bound<'_, PyTuple>) -> Ledger {
        Ledger::default()
    }

    fn assign(&mut self, owners: Py<Owners>, previous: Py<Owners>, caps: Vec<i64>) {
        self.accounts.resize(self.accounts.len().max(caps.len()), Account::default());
        for (number, account) in self.accounts.iter_mut().enumerate() {
            (account.number, account.cap) = (number, caps.get(number).copied().unwrap_or(0));
        }
        self.has_caps = caps.iter().any(|&cap| cap > 0);
        self.owners = Some((owners, previous));
    }

    #[pyo3(signature = (name, on_disk = false))]
    fn number_of(&self, name: &[u8], on_disk: bool) -> usize {
        let Some((owners, previous)) = &self.owners else { return 0 };
        let partition = || if on_disk { catalog_partition(name).into() } else { crc32fast::hash(name) % PARTITIONS };
        let is_recounted = self.cursor >= PARTITIONS || partition() < self.cursor;
        (if is_recounted { owners } else { previous }).get().find(name)
    }

    fn changes_owner(&self, name: &[u8]) -> bool {
        self.owners.as_ref().is_some_and(|(owners, previous)| owners.get().find(name) != previous.get().find(name))
    }

    #[pyo3(signature = (name, on_disk = false))]
    fn account_of(&self, name: &[u8], on_disk: bool) -> Account {
        self.accounts[self.number_of(name, on_disk)]
    }

    fn accounts(&self) -> Vec<Account> {
        self.accounts.clone()
    }

    fn largest_with_history(&self) -> Option<Account> {
        self.accounts.iter().filter(|it| it.history > 0).max_by_key(|it| it.memory()).copied()
    }

    fn first_over_cap(&self) -> Option<Account> {
        self.accounts.iter().find(|it| it.cap > 0 && it.history > 0 && it.history + it.untrimmable() > it.cap).copied()
    }

    fn clear_keys(&mut self) {
        self.accounts.iter_mut().for_each(|account| account.keys = 0);
    }

    fn set_disk(&mut self, figures: Vec<(i64, i64)>) {
        let figures = figures.into_iter().chain(std::iter::repeat((0, 0)));
        for (account, figures) in self.accounts.iter_mut().zip(figures) {
            (account.disk_history, account.disk_streams) = figures;
        }
    }
}

impl Ledger {
    pub fn add(&mut self, name: &[u8], bytes: i64, on_disk: bool, is_stream: bool) {
        let number = self.number_of(name, on_disk);
        let account = &mut self.accounts[number];
        *match (on_disk, is_stream) {
            (false, false) => &mut account.history,
            (false, true) => &mut account.streams,
            (true, false) => &mut account.disk_history,
            (true, true) => &mut account.disk_streams,
        } += bytes;
    }

    pub fn add_keys(&mut self, name: &[u8], bytes: i64) {
        let number = self.number_of(name, false);
        self.accounts[number].keys += bytes;
    }

    /// A draft's ledger has no owners. During a recount, a stream's key and its log may be in different accounts.
    pub fn may_have_cap(&self, name: &[u8], on_disk: bool) -> bool {
        self.has_caps && (self.owners.is_none() || self.cursor < PARTITIONS || self.account_of(name, on_disk).cap > 0)
    }
}

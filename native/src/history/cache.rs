//! What an archive can answer without waiting. The oldest answers go first, but the newest one always stays.
//!
//! A page of messages outlasts flushes and compactions, because they change neither its number nor its edition.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::history::version::{Page, Request};
use crate::nouns::Id;

const PAGE_COST: usize = 512;
const ROW_COST: usize = 96;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    /// With the number of flushes.
    Exact(u64, Request),
    /// Number, edition and last id.
    Messages(u64, u64, Id),
}

#[derive(Default)]
pub struct Cache {
    /// Each with the number of flushes of the version that it was read from.
    pages: BTreeMap<Key, (u64, Arc<Page>)>,
    order: VecDeque<(Key, usize)>,
    pub bytes: usize,
    pub bytes_max: usize,
}

impl Cache {
    pub fn get(&self, flushes: u64, request: &Request) -> Option<Arc<Page>> {
        let Request::Messages { extent, reverse } = request else {
            return self.pages.get(&Key::Exact(flushes, request.clone())).map(|(_, page)| page.clone());
        };
        let (id, key) = (if *reverse { extent.last } else { extent.first }, Key::Messages);
        let later = key(extent.number, extent.edition, id)..key(extent.number, extent.edition + 1, (0, 0));
        let (_, (read_at, page)) = self.pages.range(later).next()?;
        (page.first <= id && *read_at <= flushes).then(|| page.clone()) // a newer version may have more holes
    }

    pub fn insert(&mut self, flushes: u64, request: Request, page: Arc<Page>) {
        let rows: usize = page.rows.iter().map(|(key, value)| ROW_COST + key.len() + value.len()).sum();
        let bytes = PAGE_COST + rows + if let Request::Key(key) = &request { 2 * key.len() } else { 0 };
        while self.bytes + bytes > self.bytes_max {
            let Some((oldest, freed)) = self.order.pop_front() else { break };
            self.pages.remove(&oldest);
            self.bytes -= freed;
        }
        let key = match request {
            Request::Messages { extent, .. } => {
                let [first, last] = [page.first, page.last].map(|id| Key::Messages(extent.number, extent.edition, id));
                while let Some((hiding, _)) = self.pages.range(&first..&last).next() {
                    self.pages.remove(&hiding.clone());
                }
                last
            }
            request => Key::Exact(flushes, request),
        };
        self.pages.insert(key.clone(), (flushes, page));
        self.order.push_back((key, bytes));
        self.bytes += bytes;
    }
}

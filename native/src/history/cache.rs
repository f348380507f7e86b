//! What an archive can answer without waiting. The oldest answers go first, but the newest one always stays.
//!
//! A page of messages outlasts flushes and compactions, because they change neither its number nor its edition.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::history::version::{Page, Request};
use crate::values::Id;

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
    /// Room beyond `bytes_max`, for the pages of an entry that waits to be applied.
    extra_bytes: usize,
}

pub fn cost(page: &Page) -> usize {
    PAGE_COST + page.rows.iter().map(|(key, value)| ROW_COST + key.len() + value.len()).sum::<usize>()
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

    pub fn enlarge(&mut self, extra_bytes: usize) {
        self.extra_bytes = extra_bytes;
        self.make_room(0, 1);
    }

    fn make_room(&mut self, bytes: usize, pages_min: usize) {
        while self.order.len() > pages_min && self.bytes + bytes > self.bytes_max + self.extra_bytes {
            let Some((oldest, freed)) = self.order.pop_front() else { break };
            self.pages.remove(&oldest);
            self.bytes -= freed;
        }
    }

    pub fn insert(&mut self, flushes: u64, request: Request, page: Arc<Page>) {
        let bytes = cost(&page) + if let Request::Key(key) = &request { 2 * key.len() } else { 0 };
        self.make_room(bytes, 0);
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

//! A queue that serves its tenants in rotation, so that the subscribers of a small app never wait behind the thousands
//! of another app. The items of one tenant keep their order.

use std::collections::VecDeque;

pub struct Rotation<T> {
    /// Added since the last `admit`, each with the number of its tenant.
    arrived: Vec<(usize, T)>,
    /// By the number of the tenant.
    lanes: Vec<VecDeque<T>>,
    /// The tenants whose lanes have items. The first one is served next.
    order: VecDeque<usize>,
    len: usize,
}

impl<T> Default for Rotation<T> {
    fn default() -> Self {
        Rotation { arrived: Vec::new(), lanes: Vec::new(), order: VecDeque::new(), len: 0 }
    }
}

impl<T> Rotation<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn push(&mut self, tenant: usize, item: T) {
        self.arrived.push((tenant, item));
        self.len += 1;
    }

    /// Makes the items that have been pushed so far available to `pop`.
    pub fn admit(&mut self) {
        for (tenant, item) in self.arrived.drain(..) {
            if tenant >= self.lanes.len() {
                self.lanes.resize_with(tenant + 1, VecDeque::new);
            }
            if self.lanes[tenant].is_empty() {
                self.order.push_back(tenant);
            }
            self.lanes[tenant].push_back(item);
        }
    }

    pub fn pop(&mut self) -> Option<T> {
        let tenant = self.order.pop_front()?;
        let item = self.lanes[tenant].pop_front();
        if !self.lanes[tenant].is_empty() {
            self.order.push_back(tenant);
        }
        self.len -= 1;
        item
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.lanes.iter().flatten().chain(self.arrived.iter().map(|(_, item)| item))
    }
}

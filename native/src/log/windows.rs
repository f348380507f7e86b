//! How much of the log each group may have on its way to a peer. All groups share one link to it (decision 24).

use std::collections::BTreeMap;

/// A peer that lacks less of a group keeps up. That takes nothing from the other groups.
const FEW_BYTES: u64 = 32 << 10;

#[derive(Default)]
pub struct Windows {
    /// By peer and group, in bytes.
    taken: BTreeMap<(u64, u64), u64>,
}

impl Windows {
    /// The bytes that a group may have under way, of which the peer lacks `lacking`. The link has room for `whole`.
    /// The group gets what the others have left, or else an equal part: they give way at their next turn.
    pub fn take(&mut self, peer: u64, group: u64, lacking: u64, whole: u64) -> u64 {
        self.taken.remove(&(peer, group));
        let others = self.taken.range((peer, 0)..=(peer, u64::MAX));
        let (count, sum) = others.fold((0, 0u64), |(count, sum), (_, bytes)| (count + 1, sum.saturating_add(*bytes)));
        let room = whole.saturating_sub(sum).max(whole / (count + 1));
        if lacking > FEW_BYTES {
            self.taken.insert((peer, group), lacking.min(room));
        }
        room
    }

    /// The group sends nothing more to this peer, or with None to any.
    pub fn give_back(&mut self, peer: Option<u64>, group: u64) {
        self.taken.retain(|(to, of), _| *of != group || peer.is_some_and(|peer| peer != *to));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: u64 = 3 << 20;

    #[test]
    fn groups_that_are_behind_come_to_equal_parts() {
        let mut windows = Windows::default();
        let mut turn = || (0..64).map(|group| windows.take(2, group, u64::MAX, WHOLE)).collect::<Vec<_>>();
        assert!(turn().iter().sum::<u64>() < 5 * WHOLE);
        assert_eq!(turn(), vec![WHOLE / 64; 64]);
    }

    #[test]
    fn only_groups_that_are_behind_at_the_same_peer_take_room() {
        let mut windows = Windows::default();
        windows.take(3, 0, u64::MAX, WHOLE);
        windows.take(2, 1, FEW_BYTES, WHOLE);
        windows.take(2, 2, u64::MAX, WHOLE);
        windows.take(2, 3, u64::MAX, WHOLE);
        windows.give_back(Some(2), 2);
        windows.give_back(None, 3);
        windows.give_back(Some(2), 0);
        assert_eq!(windows.take(2, 9, u64::MAX, WHOLE), WHOLE);
        assert_eq!(windows.take(3, 9, u64::MAX, WHOLE), WHOLE / 2);
    }
}

//! One Raft group's node: raft-rs' RawNode, its ready states under way to the disk, and its seeded election timeout.
//!
//! Two-phase sends: what a leader sends goes at once (thesis 10.2.1); everything else waits until the batch with this
//! and all earlier ready states is durable. A ready state with nothing to make durable counts with the last batch
//! under way; if there is none, it is done at once and its messages join those to be sent now.
//!
//! An entry is handed out to be applied once it is committed: a majority has it on disk. This node's own disk may be
//! late. raft-rs waits for it, and so it learns of applied entries when they are on this disk, too.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use protobuf::Message as _;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType, Message,
    MessageType, Snapshot,
};
use raft::{GetEntriesContext, ProgressState, RawNode, ReadOnlyOption, SnapshotStatus, StateRole, Storage};

use crate::errors::{Error, Result};
use crate::log::logcore::{SharedCore, lock};
use crate::raft::ready::Parts;
use crate::raft::self_commit::{SelfCommit, is_acceptance, is_old_news};
use crate::raft::storage::{NodeStorage, Offer};
use crate::raft::validate::{MESSAGE_BYTES_MAX, Own, validate};
use crate::random::Random;

/// On their way to a peer that is far behind. The leader reads them in one turn, and serves nobody meanwhile.
const FULL_APPENDS_MAX: usize = 3;

pub struct Settings {
    pub seed: u64,
    pub applied: u64,
    pub election_ticks: usize,
    pub heartbeat_ticks: usize,
    pub max_size_per_msg: u64,
    pub max_inflight_msgs: usize,
    pub max_uncommitted_size: u64,
    pub max_committed_size_per_ready: u64,
}

/// A ready state whose batch is not known to be durable.
struct UnderWay {
    batch: u64,
    number: u64,
    messages: Vec<Message>,
}

pub struct Node {
    pub raw: RawNode<NodeStorage>,
    core: SharedCore,
    group: u64,
    offer: Arc<Mutex<Offer>>,
    under_way: VecDeque<UnderWay>,
    /// The last committed entry that the driver has, or the snapshot's index.
    handed: u64,
    /// The driver takes no more of them for now. They wait in the log.
    pub is_apply_paused: bool,
    /// Bytes of entries that it gets at once, but for one that is larger.
    committed_size_max: u64,
    /// Bytes of entries in an append, while no other group needs the link.
    append_size_max: u64,
    /// Applied by the driver but not on this node's disk yet: raft-rs may not learn it before.
    applied_later: Option<u64>,
    self_commit: SelfCommit,
    random: Random,
    election_ticks: usize,
    /// (term, role, leader) for which the election timeout was drawn.
    drawn_for: (u64, StateRole, u64),
}

fn raft_error(error: raft::Error) -> Error {
    Error::Raft(error.to_string())
}

impl Node {
    pub fn new(core: SharedCore, group: u64, node: u64, settings: &Settings) -> Result<Node> {
        check_applied(&core, group, settings.applied)?;
        let config = raft::Config {
            id: node,
            election_tick: settings.election_ticks,
            heartbeat_tick: settings.heartbeat_ticks,
            applied: settings.applied,
            max_size_per_msg: settings.max_size_per_msg,
            max_inflight_msgs: settings.max_inflight_msgs,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            skip_bcast_commit: false,
            // It would join appends to one message of any size, beyond `max_size_per_msg` and what a link carries.
            batch_append: false,
            max_uncommitted_size: settings.max_uncommitted_size,
            max_committed_size_per_ready: settings.max_committed_size_per_ready,
            ..raft::Config::default()
        };
        config.validate().map_err(|error| Error::Value(error.to_string()))?;
        let offer = Arc::new(Mutex::new(Offer::default()));
        let storage = NodeStorage { core: core.clone(), group, offer: offer.clone() };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut node = Node {
            raw: RawNode::new(&config, storage, &logger).map_err(raft_error)?,
            core,
            group,
            offer,
            under_way: VecDeque::new(),
            handed: settings.applied,
            is_apply_paused: false,
            committed_size_max: settings.max_committed_size_per_ready,
            append_size_max: settings.max_size_per_msg,
            applied_later: None,
            self_commit: SelfCommit::default(),
            random: Random::new(&[settings.seed, group, node]),
            election_ticks: settings.election_ticks,
            drawn_for: (u64::MAX, StateRole::Follower, 0),
        };
        lock(&node.core).applied(group, settings.applied, 0)?;
        node.draw_timeout();
        Ok(node)
    }

    /// raft-rs draws from the thread's generator at each of these changes; ours takes its place. What this node has
    /// sent as a leader, or heard from one, no longer counts then.
    pub fn draw_timeout(&mut self) {
        let raft = &mut self.raw.raft;
        let now = (raft.term, raft.state, raft.leader_id);
        if self.drawn_for != now {
            self.drawn_for = now;
            self.self_commit = SelfCommit::new(raft.raft_log.committed);
            let ticks = self.election_ticks + self.random.below(self.election_ticks as u64) as usize;
            raft.set_randomized_election_timeout(ticks);
            lock(&self.core).windows.give_back(None, self.group);
        }
    }

    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether an election may begin here now. raft-rs panics in two cases:
    /// - A snapshot is installed and not on disk yet. Until then raft-rs counts what it covers as not applied, and a
    ///   campaign looks for those entries.
    /// - No other node votes, and a part of the log is not on disk yet. The node would lead at once, and a leader
    ///   begins with its whole log on disk.
    fn may_campaign(&self) -> bool {
        let raft = &self.raw.raft;
        let is_on_disk = raft.raft_log.persisted == raft.raft_log.last_index();
        !self.awaits_snapshot() && (is_on_disk || raft.prs().conf().voters().ids().len() > 1)
    }

    /// A snapshot is installed, and not on disk yet.
    fn awaits_snapshot(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted + 1 < log.first_index()
    }

    pub fn tick(&mut self) {
        if self.is_leader() || self.may_campaign() {
            self.raw.tick();
        }
        self.remind_transferee();
    }

    /// Takes the place of a tick that counts for no timeout. A leader still sends heartbeats: its followers' time runs.
    pub fn rest(&mut self) {
        self.raw.ping();
        self.remind_transferee();
    }

    /// Repeats `MsgTimeoutNow`, which raft-rs sends only once. If it is lost, or the transferee cannot campaign yet, all
    /// writes would wait until the transfer times out. A transferee that has campaigned ignores it for its old term.
    fn remind_transferee(&mut self) {
        let raft = &mut self.raw.raft;
        let has_whole_log =
            |peer: &u64| raft.prs().get(*peer).is_some_and(|it| it.matched == raft.raft_log.last_index());
        if let Some(transferee) = raft.lead_transferee.filter(has_whole_log) {
            raft.send_timeout_now(transferee);
        }
    }

    /// Does nothing on a node without a vote: raft-rs would let it win.
    pub fn campaign(&mut self) -> Result<()> {
        if self.raw.raft.promotable() && self.may_campaign() {
            self.raw.campaign().map_err(raft_error)?;
        }
        Ok(())
    }

    /// Hands leadership over. raft-rs ignores a request for a node that can't lead, without a word.
    pub fn transfer(&mut self, to: u64) -> Result<()> {
        self.require_leader()?;
        if !self.conf_state().voters.contains(&to) {
            return Err(Error::Raft(format!("node {to} has no vote, so it can't lead")));
        }
        self.raw.transfer_leader(to);
        Ok(())
    }

    pub fn step(&mut self, message: Message, sender: u64) -> Result<()> {
        let raft = &self.raw.raft;
        let own =
            Own { node: raft.id, term: raft.term, last_index: raft.raft_log.last_index(), is_leader: self.is_leader() };
        validate(&message, sender, &own)?;
        if message.msg_type == MessageType::MsgTimeoutNow && !self.may_campaign() {
            return Ok(());
        }
        if message.msg_type == MessageType::MsgReadIndex && !self.is_leader() {
            // Passing it on would carry a third node's name; its asker asks again.
            return Ok(());
        }
        if matches!(message.msg_type, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse) {
            self.fit_window(&message)?;
        }
        if self.self_commit.take_stored(&mut self.raw.raft, &message) {
            return Ok(());
        }
        let is_notice = self.self_commit.is_commit_notice(&self.raw.raft, &message);
        let may_commit = is_acceptance(&message);
        let queued = self.raw.raft.msgs.len();
        match self.raw.step(message) {
            // An answer from a node that has left the membership.
            Ok(()) | Err(raft::Error::StepPeerNotFound) => {}
            Err(error) => return Err(Error::BadMessage(error.to_string())),
        }
        let raft = &mut self.raw.raft;
        // The acceptance of a notice shows the leader nothing that the answer to the entries did not: left out, it saves
        // a third of the leader's incoming messages. Where the answer to the entries was lost, or the leader probes, an
        // append without news follows the next heartbeat, and that one is answered.
        if is_notice && raft.msgs.len() == queued + 1 && raft.msgs.last().is_some_and(is_acceptance) {
            raft.msgs.pop();
        } else if may_commit {
            let mut news = raft.msgs.split_off(queued);
            news.retain(|message| !is_old_news(raft, message));
            raft.msgs.extend(news);
        }
        Ok(())
    }

    /// A peer has answered, and raft-rs is about to fill its window of appends. It counts messages and not bytes, and
    /// each group by itself. For a peer that is far behind they are all full: to read them would hold the leader for a
    /// fifth of a second for each group, and their bytes would break the link.
    fn fit_window(&mut self, answer: &Message) -> Result<()> {
        let raft = &mut self.raw.raft;
        let Some(progress) = raft.prs().get(answer.from).filter(|_| raft.state == StateRole::Leader) else {
            return Ok(());
        };
        let is_accepted = answer.msg_type == MessageType::MsgAppendResponse && !answer.reject;
        let has = progress.matched.max(if is_accepted { answer.index } else { 0 });
        let few = FULL_APPENDS_MAX.min(raft.max_inflight);
        let whole = self.append_size_max.saturating_mul(few as u64);
        let mut core = lock(&self.core);
        // A peer that waits for a snapshot gets no entries.
        let is_served = progress.state != ProgressState::Snapshot;
        let lacking = if is_served { core.group(self.group)?.bytes_after(has, whole) } else { 0 };
        let room = core.windows.take(answer.from, self.group, lacking, whole);
        raft.max_msg_size = room / few as u64;
        // Not before appends arrive. If those under way are lost, each heartbeat frees only one slot of the window.
        if is_accepted {
            let appends = if lacking > room { few } else { raft.max_inflight };
            raft.adjust_max_inflight_msgs(answer.from, appends);
        }
        Ok(())
    }

    pub fn propose(&mut self, data: &[u8]) -> Result<(u64, u64)> {
        self.require_leader()?;
        if data.len() > MESSAGE_BYTES_MAX / 2 {
            return Err(Error::Value(format!("an entry's size is out of range, got {} bytes", data.len())));
        }
        let mut entry = raft::eraftpb::Entry::new();
        entry.data = bytes::Bytes::copy_from_slice(data);
        self.propose_entry(entry)
    }

    pub fn propose_conf(&mut self, changes: &[(String, u64)], context: &[u8]) -> Result<(u64, u64)> {
        self.require_leader()?;
        if self.raw.raft.has_pending_conf() {
            return Err(Error::Dropped("a membership change is under way".into()));
        }
        if !self.raw.raft.commit_to_current_term() {
            // An earlier leader's change may be committed without this leader's knowledge.
            return Err(Error::Dropped("nothing is committed in this term yet".into()));
        }
        let mut change = ConfChangeV2::new();
        change.set_transition(ConfChangeTransition::Auto);
        for (what, node) in changes {
            let mut single = ConfChangeSingle::new();
            single.node_id = *node;
            single.change_type = match what.as_str() {
                "voter" => ConfChangeType::AddNode,
                "learner" => ConfChangeType::AddLearnerNode,
                "remove" => ConfChangeType::RemoveNode,
                _ => return Err(Error::Value(format!("{what:?} is not voter, learner or remove"))),
            };
            if *node == 0 {
                return Err(Error::Value("a node id must be at least 1, got 0".into()));
            }
            change.changes.push(single);
        }
        let mut entry = raft::eraftpb::Entry::new();
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        // Leaving a joint membership is the empty change, as raft-rs itself writes it.
        if !changes.is_empty() {
            entry.data = change.write_to_bytes().map_err(|error| Error::Value(error.to_string()))?.into();
        }
        entry.context = bytes::Bytes::copy_from_slice(context);
        let (index, term) = self.propose_entry(entry)?;
        let is_kept = self
            .raw
            .raft
            .raft_log
            .unstable_entries()
            .last()
            .is_some_and(|entry| entry.index == index && entry.entry_type == EntryType::EntryConfChangeV2);
        if !is_kept {
            return Err(Error::Dropped("the membership change is not valid now".into()));
        }
        Ok((index, term))
    }

    fn propose_entry(&mut self, entry: raft::eraftpb::Entry) -> Result<(u64, u64)> {
        let mut message = Message::new();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.raw.raft.id;
        message.mut_entries().push(entry);
        match self.raw.raft.step(message) {
            Ok(()) => Ok((self.raw.raft.raft_log.last_index(), self.raw.raft.term)),
            Err(raft::Error::ProposalDropped) if self.raw.raft.lead_transferee.is_some() => {
                Err(Error::Dropped("leadership is being transferred".into()))
            }
            Err(raft::Error::ProposalDropped) => Err(Error::Dropped("too much is uncommitted".into())),
            Err(error) => Err(raft_error(error)),
        }
    }

    pub fn require_leader(&self) -> Result<()> {
        if self.is_leader() { Ok(()) } else { Err(Error::NotLeader(self.raw.raft.leader_id)) }
    }

    /// Applies a committed change and queues the new membership. One that recovery found applied is not applied again.
    pub fn apply_conf(&mut self, index: u64, data: &[u8]) -> Result<ConfState> {
        let change = ConfChangeV2::parse_from_bytes(data).map_err(|error| Error::Value(error.to_string()))?;
        let known = lock(&self.core).group(self.group)?.record.conf_index;
        if index > known {
            // A change that cannot be made (no leader proposes one) changes nothing, on every replica alike.
            let conf_state = self.raw.apply_conf_change(&change).unwrap_or_else(|_| self.conf_state());
            lock(&self.core).set_conf_state(self.group, conf_state, index)?;
            if self.is_leader() && !self.raw.raft.promotable() {
                // raft-rs would let it lead on without a vote, drop all proposals, and panic at its next synced entry.
                let term = self.raw.raft.term;
                self.raw.raft.become_follower(term, 0);
            }
        }
        Ok(self.conf_state())
    }

    pub fn conf_state(&self) -> ConfState {
        self.raw.raft.prs().conf().to_conf_state()
    }

    /// The membership as of an applied entry. None if a later one is known: this node started again, and applies
    /// entries that it had applied before.
    pub fn conf_state_at(&self, index: u64) -> Result<Option<ConfState>> {
        let known = lock(&self.core).group(self.group)?.record.conf_index;
        Ok((index >= known).then(|| self.conf_state()))
    }

    /// False where raft-rs would drop the request without a word.
    pub fn read_index(&mut self, context: Vec<u8>) -> bool {
        let raft = &self.raw.raft;
        let is_possible = match raft.state {
            StateRole::Leader => raft.commit_to_current_term(),
            StateRole::Follower => raft.leader_id != 0,
            StateRole::Candidate | StateRole::PreCandidate => false,
        };
        if is_possible {
            self.raw.read_index(context);
        }
        is_possible
    }

    pub fn has_ready(&self) -> bool {
        self.raw.has_ready() || self.has_committed()
    }

    /// Is there an entry to hand out? A membership change has to be on this node's disk first, for what it changes is
    /// written with it.
    fn has_committed(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.committed > self.handed
            && !self.is_apply_paused
            && !self.awaits_snapshot()
            && (log.persisted > self.handed || !self.is_conf_change(self.handed + 1))
    }

    fn is_conf_change(&self, index: u64) -> bool {
        let entries = self.raw.raft.raft_log.slice(index, index + 1, None, GetEntriesContext::empty(false));
        entries.is_ok_and(|entries| entries.iter().any(|entry| entry.entry_type != EntryType::EntryNormal))
    }

    fn take_committed(&mut self) -> Result<Vec<Entry>> {
        let log = &self.raw.raft.raft_log;
        if log.committed <= self.handed || self.is_apply_paused || self.awaits_snapshot() {
            return Ok(Vec::new());
        }
        let (size, context) = (self.committed_size_max, GetEntriesContext::empty(false));
        let mut entries = log.slice(self.handed + 1, log.committed + 1, size, context).map_err(raft_error)?;
        let is_early = |entry: &Entry| entry.index > log.persisted && entry.entry_type != EntryType::EntryNormal;
        if let Some(at) = entries.iter().position(is_early) {
            entries.truncate(at);
        }
        if let Some(last) = entries.last() {
            self.handed = last.index;
        }
        Ok(entries)
    }

    pub fn ready(&mut self) -> Result<Option<Parts>> {
        if !self.has_ready() {
            return Ok(None);
        }
        let mut ready = self.raw.ready();
        let number = ready.number();
        let must_sync = ready.must_sync();
        let snapshot = ready.snapshot().clone();
        let waiting = ready.take_persisted_messages();
        let mut parts = Parts {
            send_now: ready.take_messages(),
            committed: Vec::new(),
            read_states: ready.take_read_states(),
            snapshot,
            leader: self.raw.raft.leader_id,
            role: self.raw.raft.state,
            term: self.raw.raft.term,
            batch: None,
        };
        self.self_commit.pass_reads(&self.raw.raft, &mut parts.read_states, &mut parts.send_now);
        let next_batch = self.queue(&ready, &parts.snapshot)?;
        self.raw.advance_append_async(ready);
        self.handed = self.handed.max(parts.snapshot.get_metadata().index);
        parts.committed = self.take_committed()?;
        if must_sync {
            parts.batch = Some(next_batch);
            self.under_way.push_back(UnderWay { batch: next_batch, number, messages: waiting });
        } else if let Some(last) = self.under_way.back_mut() {
            last.number = number;
            last.messages.extend(waiting);
        } else {
            self.raw.on_persist_ready(number);
            parts.send_now.extend(waiting);
        }
        Ok(Some(parts))
    }

    /// Queues what a ready state wants durable; returns the number that its batch will have.
    fn queue(&self, ready: &raft::Ready, snapshot: &Snapshot) -> Result<u64> {
        let mut core = lock(&self.core);
        if !snapshot.is_empty() {
            let metadata = snapshot.get_metadata();
            core.install(self.group, metadata.index, metadata.term, metadata.get_conf_state().clone())?;
        }
        if !ready.entries().is_empty() {
            core.append(self.group, ready.entries())?;
        }
        if let Some(hard_state) = ready.hs() {
            core.set_hard_state(self.group, hard_state.clone(), ready.must_sync())?;
        }
        Ok(core.next_number())
    }

    pub fn is_synced(&self) -> bool {
        self.under_way.is_empty()
    }

    /// Does an answer to a heartbeat wait for this batch, which is the last one?
    pub fn owes_heartbeat(&self, batch: u64) -> bool {
        let states = self.under_way.iter().rev().take_while(|state| state.batch == batch);
        states.flat_map(|state| &state.messages).any(|message| message.msg_type == MessageType::MsgHeartbeatResponse)
    }

    /// Batches up to `batch` are durable: what waited for them may be sent.
    pub fn persisted(&mut self, batch: u64) -> Result<Vec<Message>> {
        let batch = batch.min(lock(&self.core).completed_seen());
        let mut messages = Vec::new();
        let mut number = 0;
        while self.under_way.front().is_some_and(|state| state.batch <= batch) {
            if let Some(state) = self.under_way.pop_front() {
                number = state.number;
                messages.extend(state.messages);
            }
        }
        if number > 0 {
            self.raw.on_persist_ready(number);
            self.self_commit.on_persisted(&mut self.raw.raft, &mut messages);
        }
        if let Some(index) = self.applied_later.take() {
            self.applied(index)?;
        }
        Ok(messages)
    }

    pub fn applied(&mut self, index: u64) -> Result<()> {
        let log = &self.raw.raft.raft_log;
        if index < log.applied || index > log.committed {
            let bounds = (log.applied, log.committed);
            return Err(Error::Value(format!("applied {index} is not within [{}, {}]", bounds.0, bounds.1)));
        }
        let (before, persisted) = (log.applied, log.persisted);
        self.handed = self.handed.max(index); // a peer's copy of the state may be ahead
        self.applied_later = (index > persisted).then_some(index);
        let index = index.min(persisted);
        if index <= before {
            return Ok(());
        }
        self.raw.advance_apply_to(index);
        let peers = self.raw.raft.prs().iter().filter(|_| self.is_leader());
        let replicated = peers.map(|(_, peer)| peer.matched).min().unwrap_or(index);
        lock(&self.core).applied(self.group, index, replicated)
    }

    pub fn offer_snapshot(&mut self, snapshot: Snapshot) -> Result<()> {
        let metadata = snapshot.get_metadata();
        let log = &self.raw.raft.raft_log;
        if metadata.index == 0 || metadata.index > log.committed {
            return Err(Error::Value(format!("a snapshot at {} with commit index {}", metadata.index, log.committed)));
        }
        let mut offer = self.offer.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        offer.snapshot = Some(snapshot);
        offer.wanted = None;
        Ok(())
    }

    pub fn snapshot_wanted(&self) -> Option<u64> {
        self.offer.lock().unwrap_or_else(std::sync::PoisonError::into_inner).wanted
    }

    pub fn report(&mut self, peer: u64, what: &str) -> Result<()> {
        match what {
            "unreachable" => {
                self.raw.report_unreachable(peer);
                self.forget_leader(peer);
                lock(&self.core).windows.give_back(Some(peer), self.group);
            }
            "snapshot_ok" => self.raw.report_snapshot(peer, SnapshotStatus::Finish),
            "snapshot_failed" => self.raw.report_snapshot(peer, SnapshotStatus::Failure),
            _ => return Err(Error::Value(format!("{what:?} is not unreachable, snapshot_ok or snapshot_failed"))),
        }
        Ok(())
    }

    /// A follower without a leader votes at once. One that heard from its leader lately ignores all candidates.
    fn forget_leader(&mut self, peer: u64) {
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Follower && raft.leader_id == peer {
            raft.become_follower(raft.term, 0);
        }
    }

    /// Up to `index`, or to what is on this node's disk by now.
    pub fn compact(&mut self, index: u64) -> Result<()> {
        let applied = self.raw.raft.raft_log.applied;
        if index > self.applied_later.unwrap_or(applied) {
            return Err(Error::Value(format!("can't compact to {index}, applied is {applied}")));
        }
        lock(&self.core).compact(self.group, index.min(applied))
    }

    pub fn term_of(&self, index: u64) -> Option<u64> {
        let first = self.raw.store().first_index().ok()?;
        let is_known = index + 1 >= first && index <= self.raw.raft.raft_log.last_index();
        is_known.then(|| self.raw.raft.raft_log.term(index).ok()).flatten()
    }
}

/// A restart needs truncated <= applied <= commit: anything else is damage, never evened out with min() or max().
fn check_applied(core: &SharedCore, group: u64, applied: u64) -> Result<()> {
    let mut core = lock(core);
    let record = &core.group(group)?.record;
    let (truncated, commit) = (record.truncated_index, record.hard_state.commit);
    if applied < truncated || applied > commit {
        return Err(Error::Damaged(format!(
            "group {group}: applied index {applied} is outside of the log's [{truncated}, {commit}]"
        )));
    }
    Ok(())
}

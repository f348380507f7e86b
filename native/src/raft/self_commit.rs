//! Followers commit by themselves where two voters are a majority: the leader and any follower (decision 29).
//!
//! When its own disk has an entry that is not committed yet, the leader says so: an append without entries, with the
//! context STORED. A follower whose disk has that entry too knows what the leader will learn from its answer. It
//! commits, two trips earlier. Its answer names its commit index, and the leader leaves out the news of the commit.
//! A node of an older release takes such a message for an ordinary append, and gets the news as before.
//!
//! So a follower's commit index may be ahead of the leader's, and a client may have its reply already. Therefore the
//! leader answers a read barrier only when it has committed all that it has called stored.

use std::collections::VecDeque;

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, ReadState, StateRole};

use crate::raft::storage::NodeStorage;

type Raft = raft::Raft<NodeStorage>;

const STORED: &[u8] = b"s";

enum Read {
    Own(ReadState),
    Peers(Box<Message>),
}

/// All of it is for one term and one role.
#[derive(Default)]
pub struct SelfCommit {
    /// The leader's disk has its log up to here, as the leader has said.
    stored: u64,
    /// As follower: the highest commit index that the leader has named.
    named: u64,
    /// As leader: answers to read barriers, each with the entry for whose commit it waits.
    reads: VecDeque<(u64, Read)>,
}

impl SelfCommit {
    pub fn new(committed: u64) -> SelfCommit {
        SelfCommit { named: committed, ..SelfCommit::default() }
    }

    /// More of the log is on this node's disk. `messages` are about to be sent.
    pub fn on_persisted(&mut self, raft: &mut Raft, messages: &mut Vec<Message>) {
        if raft.state == StateRole::Leader {
            return self.report_stored(raft, messages);
        }
        self.commit(raft);
        for message in messages.iter_mut().filter(|message| is_acceptance(message)) {
            message.commit = raft.raft_log.committed;
        }
    }

    fn report_stored(&mut self, raft: &Raft, messages: &mut Vec<Message>) {
        let (log, voters) = (&raft.raft_log, raft.prs().conf().voters());
        if log.persisted <= log.committed.max(self.stored) || raft.has_pending_conf() {
            return;
        }
        let members = raft.prs().conf().to_conf_state();
        if members.voters.len() > 3 || !members.voters_outgoing.is_empty() || !voters.contains(raft.id) {
            return;
        }
        let mut peers = members.voters;
        peers.sort_unstable();
        for to in peers.into_iter().filter(|peer| *peer != raft.id) {
            let Some(peer) = raft.prs().get(to).filter(|peer| peer.state == ProgressState::Replicate) else { continue };
            let index = log.persisted.min(peer.next_idx - 1);
            if index > log.committed && log.match_term(index, raft.term) {
                self.stored = self.stored.max(index);
                messages.push(Message {
                    msg_type: MessageType::MsgAppend,
                    to,
                    from: raft.id,
                    term: raft.term,
                    index,
                    log_term: raft.term,
                    commit: log.committed,
                    context: STORED.into(),
                    ..Message::default()
                });
            }
        }
    }

    /// Takes the message if it says what the leader has stored. It needs no answer.
    pub fn take_stored(&mut self, raft: &mut Raft, message: &Message) -> bool {
        let is_stored = is_empty_append(raft, message) && message.context == STORED;
        if is_stored {
            self.stored = self.stored.max(message.index);
            self.commit(raft);
        }
        is_stored
    }

    /// Only an entry of the present term is committed by counting disks (Raft thesis, section 3.6.2). Such an entry also
    /// proves that this log equals the leader's up to there.
    fn commit(&self, raft: &mut Raft) {
        let (index, term) = (self.stored.min(raft.raft_log.persisted), raft.term);
        raft.raft_log.maybe_commit(index, term);
    }

    /// Notes a message before it is stepped. True for an append whose only news is that the leader has committed more.
    pub fn is_commit_notice(&mut self, raft: &Raft, message: &Message) -> bool {
        let is_notice = is_empty_append(raft, message) && message.commit > self.named;
        if message.term == raft.term && message.from == raft.leader_id {
            self.named = self.named.max(message.commit);
        }
        is_notice
    }

    /// Holds back the answers to read barriers that are ready, and puts in those whose time has come.
    pub fn pass_reads(&mut self, raft: &Raft, own: &mut Vec<ReadState>, messages: &mut Vec<Message>) {
        if raft.state != StateRole::Leader {
            return;
        }
        let needed = self.stored;
        self.reads.extend(own.drain(..).map(|read| (needed, Read::Own(read))));
        while let Some(at) = messages.iter().position(|message| message.msg_type == MessageType::MsgReadIndexResp) {
            self.reads.push_back((needed, Read::Peers(Box::new(messages.remove(at)))));
        }
        let due = self.reads.partition_point(|(needed, _)| *needed <= raft.raft_log.committed);
        for (needed, read) in self.reads.drain(..due) {
            match read {
                Read::Own(read) => own.push(ReadState { index: read.index.max(needed), ..read }),
                Read::Peers(answer) => messages.push(Message { index: answer.index.max(needed), ..*answer }),
            }
        }
    }
}

pub fn is_acceptance(message: &Message) -> bool {
    message.msg_type == MessageType::MsgAppendResponse && !message.reject
}

/// From the leader that this node follows.
fn is_empty_append(raft: &Raft, message: &Message) -> bool {
    message.msg_type == MessageType::MsgAppend
        && message.entries.is_empty()
        && message.term == raft.term
        && message.from == raft.leader_id
}

/// Is this append of a leader only the news of a commit, for a peer that has made that commit by itself?
pub fn is_old_news(raft: &Raft, message: &Message) -> bool {
    let knows = |peer: &raft::Progress| {
        peer.state == ProgressState::Replicate
            && peer.committed_index >= message.commit
            && peer.matched >= message.index
    };
    message.msg_type == MessageType::MsgAppend
        && message.entries.is_empty()
        && raft.prs().get(message.to).is_some_and(knows)
}

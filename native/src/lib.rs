//! `riverbus._native`: Raft (raft-rs) and its durable log (raft-engine), behind the face of `_native.pyi`. And ways to
//! serve the sockets of clients (sockets.rs), to remove large files (removal.rs), and to go through the runs of an
//! entry (runs.rs) and the messages of a run (payloads.rs). The RESP codec is in resp/. The retained
//! messages of a channel are in channel.rs, and the entries that a consumer group has handed out in pending.rs.
//! Hashes, sets, sorted sets and lists are in collections.rs, and history on disk in history.rs. What all client
//! connections share is in connections.rs, and HTTP and WebSocket in web.rs. Patterns are matched in glob.rs.
//! Scripts run in lua.rs, and owners.rs finds the app that a name belongs to.
//!
//! Modules use each other in one direction, which tools/check_crate.py checks. Messages are stored by these, from the
//! bottom up: payloads.rs, chunks.rs, history.rs, channel.rs, batch.rs.
//!
//! The contract. All objects belong to one thread; calls are short and keep the GIL, except those that may block
//! (`Log.open`, `sync`, `close`). A driver's duties, in order, for each `Raft`:
//!
//! 1. On any input call `ready()` until it is None: send `send_now`; install `snapshot`; apply `committed` in order
//!    (conf changes through `apply_conf`, even with empty data); answer `read_states`; then `applied(index)`.
//! 2. At the end of the turn `Log.flush()`, once for all groups: one write and one fdatasync by the writer thread.
//! 3. When `fileno()` is readable: `completed()`, then `persisted(completed)` of each `Raft`, send what it returns,
//!    and go to 1. Nothing that a follower or candidate says leaves before this.
//!
//! A node does so through `Groups` (raft/groups.rs), which takes each of these steps for all its groups at once.
//!
//! What holds:
//! - A batch is durable as a whole or not at all, in order; numbers go up over restarts. A change of the commit index
//!   alone is not flushed: it travels with the next batch. Everything else queued makes `flush` hand over.
//! - A full disk stalls the writer (`stalled()` says why) and loses nothing. Any other I/O error poisons the log: every
//!   call raises LogError; an fsync is never tried twice. Damage found at open or at a read raises LogDamaged and
//!   poisons as well: an acknowledged record is returned as written or not at all (record.rs, marker.rs).
//! - `step` refuses a malformed message with BadMessage and is unharmed. A panic inside raft-rs raises RaftPanic and
//!   poisons that Raft: its process should stop.
//! - `committed` may have entries that are on a majority's disks and not on this node's. They, and a snapshot that was
//!   installed, may be reported as applied at once: raft-rs learns when they are durable, and `compact` goes no
//!   further. Only membership changes wait for this node's disk.
//! - Where two voters are a majority, a follower may commit before its leader does (raft/self_commit.rs). The index of
//!   a read covers that.
//! - `applied` at construction must be within [first index - 1, commit].
//! - `propose` returns (index, term): another term at that index later means it was not accepted. `propose_conf` takes
//!   ("voter" | "learner" | "remove", node) pairs; with none it leaves a joint membership. Auto-leave is appended when
//!   the change is applied, and travels with the next heartbeat's answers.
//! - A node without a vote never campaigns. A leader that applies the loss of its own vote steps down at once; so it
//!   should `transfer` before. The commit index is on disk with the entries that it came with. So a node that has a
//!   second membership change in its log has applied the first one before it can campaign.
//! - `read_index` is False where it would be dropped; True may still get lost on the way to the leader: ask again.
//! - `offer_snapshot` holds until compaction passes it, and for nodes that its membership names. Where it does not
//!   serve, `snapshot_wanted()` says what is needed. After MsgSnapshot the peer's progress is paused until
//!   `report(peer, "snapshot_ok" | "snapshot_failed")`.
//! - The same seed gives the same elections: the only randomness is the election timeout (random.rs).
//!
//! `cargo test` needs no maturin (without the feature pyo3/extension-module the test binary links libpython).

mod batch;
mod channel;
mod chunks;
mod collections;
mod connections;
mod errors;
mod glob;
mod history;
mod ids;
mod log;
mod lua;
mod owners;
mod payloads;
mod pending;
mod raft;
mod random;
mod removal;
mod resp;
mod runs;
mod sizes;
mod sockets;
mod strings;
mod system;
mod tally;
mod usage;
mod values;
mod web;

use pyo3::prelude::*;

// Lua's counters and every `unsafe impl Sync` rely on the GIL, so a free-threaded Python must turn it on.
#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    errors::install_panic_hook();
    let py = module.py();
    module.add_class::<log::Log>()?;
    module.add_class::<resp::replies::RespEncoder>()?;
    module.add_class::<resp::requests::ReadModes>()?;
    module.add_class::<resp::requests::RequestReader>()?;
    module.add_class::<resp::templates::Templates>()?;
    module.add_class::<raft::Raft>()?;
    module.add_class::<raft::groups::Groups>()?;
    module.add_class::<raft::ready::Ready>()?;
    module.add_class::<channel::Channel>()?;
    module.add_class::<chunks::Head>()?;
    module.add_class::<channel::flush::Flush>()?;
    module.add_class::<channel::mending::Mending>()?;
    module.add_class::<channel::excerpt::Excerpt>()?;
    module.add_class::<channel::store::ChannelStore>()?;
    module.add_class::<channel::store::Cut>()?;
    module.add_class::<channel::store::Retention>()?;
    module.add_class::<channel::ledger::Account>()?;
    module.add_class::<channel::ledger::Ledger>()?;
    module.add_class::<owners::Owners>()?;
    module.add_class::<collections::deque::Deque>()?;
    module.add_class::<collections::table::Table>()?;
    module.add_class::<glob::GlobBase>()?;
    module.add_class::<glob::GlobIndex>()?;
    module.add_class::<batch::BatchCodec>()?;
    module.add_class::<runs::Run>()?;
    module.add_class::<ids::Ids>()?;
    module.add_class::<pending::Pending>()?;
    module.add_class::<pending::PendingEntry>()?;
    module.add_class::<runs::Runs>()?;
    module.add_class::<tally::Tally>()?;
    module.add_class::<usage::MessageCounts>()?;
    module.add_function(wrap_pyfunction!(channel::read::find_messages, module)?)?;
    module.add_function(wrap_pyfunction!(channel::read::read_after, module)?)?;
    module.add_function(wrap_pyfunction!(channel::read::read_pieces, module)?)?;
    module.add_function(wrap_pyfunction!(channel::read::read_range, module)?)?;
    module.add_function(wrap_pyfunction!(channel::read::summarize, module)?)?;
    module.add_function(wrap_pyfunction!(channel::trim::check_trim, module)?)?;
    module.add_function(wrap_pyfunction!(channel::trim::check_xadd, module)?)?;
    module.add_function(wrap_pyfunction!(channel::read::node_entries, module)?)?;
    module.add_function(wrap_pyfunction!(payloads::most_fields, module)?)?;
    module.add_function(wrap_pyfunction!(batch::apply_batch, module)?)?;
    module.add_function(wrap_pyfunction!(batch::reply_work, module)?)?;
    sockets::register(module)?;
    strings::register(module)?;
    module.add_function(wrap_pyfunction!(sizes::size_of, module)?)?;
    module.add_function(wrap_pyfunction!(resp::doubles::format_double, module)?)?;
    module.add_function(wrap_pyfunction!(removal::remove_file, module)?)?;
    module.add("RaftError", py.get_type::<errors::RaftError>())?;
    module.add("ProtocolError", py.get_type::<resp::requests::ProtocolError>())?;
    module.add("NotLeader", py.get_type::<errors::NotLeader>())?;
    module.add("ProposalDropped", py.get_type::<errors::ProposalDropped>())?;
    module.add("BadMessage", py.get_type::<errors::BadMessage>())?;
    module.add("RaftPanic", py.get_type::<errors::RaftPanic>())?;
    module.add("LogError", py.get_type::<errors::LogError>())?;
    module.add("LogDamaged", py.get_type::<errors::LogDamaged>())?;
    module.add("FOLLOWER", 0)?;
    module.add("CANDIDATE", 1)?;
    module.add("LEADER", 2)?;
    module.add("PRE_CANDIDATE", 3)?;
    module.add("ENTRY_NORMAL", 0)?;
    module.add("ENTRY_CONF_CHANGE", 2)?;
    module.add("CHANNEL_COST", channel::CHANNEL_COST)?;
    module.add("CHUNK_FRAMING_BYTES", chunks::HEADER_BYTES + chunks::TRAILER_BYTES)?;
    module.add("CHUNK_COST", channel::CHUNK_COST)?;
    module.add_function(wrap_pyfunction!(channel::record::channel_of_record, module)?)?;
    module.add_function(wrap_pyfunction!(history::rows::catalog_partition, module)?)?;
    connections::register(module)?;
    web::register(module)?;
    lua::register(module)?;
    history::register(module)
}

//! Places ping frames among the WebSocket frames that a client is sent.
//!
//! A proxy may buffer megabytes, and a ping that is sent after them reaches a slow client too late. A client answers
//! pings within the data as it reads, which proves that it is alive (core/pusher/session.py).

use std::io::Cursor;

use tungstenite::protocol::frame::FrameHeader;

const PING: &[u8] = b"\x89\x00";

/// Returns the size of the first frame, or of all bytes if they do not start with a whole frame.
fn first_frame_bytes(frames: &[u8]) -> usize {
    let mut cursor = Cursor::new(frames);
    match FrameHeader::parse(&mut cursor) {
        Ok(Some((_, payload))) => cursor.position().saturating_add(payload).min(frames.len() as u64) as usize,
        _ => frames.len(),
    }
}

/// Returns the frames with a ping before them and after at most every `spacing` bytes, and the number of bytes that
/// follow the last ping. A frame is never split, even if it is longer than `spacing`.
pub fn with_pings(frames: &[u8], spacing: usize) -> (Vec<u8>, usize) {
    let mut output = Vec::with_capacity(frames.len() + PING.len() * (2 * frames.len() / spacing + 1));
    output.extend_from_slice(PING);
    let (mut rest, mut bytes_since_ping) = (frames, 0);
    while !rest.is_empty() {
        let (frame, later) = rest.split_at(first_frame_bytes(rest));
        if bytes_since_ping > 0 && bytes_since_ping + frame.len() > spacing {
            output.extend_from_slice(PING);
            bytes_since_ping = 0;
        }
        output.extend_from_slice(frame);
        (rest, bytes_since_ping) = (later, bytes_since_ping + frame.len());
    }
    (output, bytes_since_ping)
}

//! The RESP codec behind wire/redis/.

pub mod doubles;
mod framing;
pub mod replies;
pub mod requests;
pub mod templates;

const CRLF: &[u8] = b"\r\n";

/// The number at the start of `data`, and what follows it. It has no sign and no leading zero.
#[inline(always)]
pub fn number(data: &[u8]) -> Option<(u64, &[u8])> {
    let [first @ b'0'..=b'9', rest @ ..] = data else { return None };
    let (mut value, mut rest) = (u64::from(first - b'0'), rest);
    while let [digit @ b'0'..=b'9', behind @ ..] = rest {
        value = value.checked_mul(10).filter(|tens| *tens > 0)?.checked_add(u64::from(digit - b'0'))?;
        rest = behind;
    }
    Some((value, rest))
}

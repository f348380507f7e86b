//! The cipher suites of rustls, without a limit on the records of a connection.
//!
//! rustls uses a key of AES-GCM for 2^24 records. TLS 1.3 then updates the key. TLS 1.2 can't, so rustls would close the
//! connection, after five hours at 1,000 replies a second. That number assumes records of 16 KiB, and keeps an attacker's
//! advantage near 2^-60. The advantage grows with the square of the bytes, and is 2^-37 after a PiB. So TLS 1.2 gets no
//! such limit here, as in OpenSSL. Its nonces come from the sequence number, which rustls never lets wrap.

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CipherSuiteCommon, CryptoProvider, ring};
use rustls::{SupportedCipherSuite, Tls12CipherSuite};

pub static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    #[allow(deprecated)] // for lack of post-quantum algorithms, whose provider takes minutes more to build
    let mut provider = ring::default_provider();
    for suite in &mut provider.cipher_suites {
        if let SupportedCipherSuite::Tls12(suite) = suite {
            *suite = Box::leak(Box::new(without_limit(suite)));
        }
    }
    Arc::new(provider)
});

fn without_limit(suite: &Tls12CipherSuite) -> Tls12CipherSuite {
    let common = CipherSuiteCommon { confidentiality_limit: u64::MAX, ..suite.common };
    Tls12CipherSuite { common, ..*suite }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_suites_that_can_update_their_keys_limit_their_records() {
        let is_limited = |suite: &&SupportedCipherSuite| match suite {
            SupportedCipherSuite::Tls12(suite) => suite.common.confidentiality_limit < u64::MAX,
            SupportedCipherSuite::Tls13(suite) => suite.common.confidentiality_limit < u64::MAX,
        };
        let limited: Vec<_> = PROVIDER.cipher_suites.iter().filter(is_limited).collect();
        assert_eq!(limited.len(), 2);
        assert!(limited.iter().all(|suite| suite.tls13().is_some()));
    }
}

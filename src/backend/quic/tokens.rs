//! Address validation tokens (RFC 9000, section 8.1.3). With one, a returning peer skips the Retry of a node that has many handshakes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quinn::{TokenLog, TokenReuseError, ValidationTokenConfig};

use crate::util::sync::Mutex;

const TOKENS_PER_CONNECTION: u32 = 2;

/// Of more used tokens the oldest are forgotten.
const MAX_USED_TOKENS: usize = 4096;

pub(super) fn config() -> ValidationTokenConfig {
    let mut config = ValidationTokenConfig::default();
    config.sent(TOKENS_PER_CONNECTION).log(Arc::new(UsedTokens::default()));
    config
}

/// Lets each token count once. quinn's own log is made for millions of clients, and takes four more crates.
#[derive(Default)]
struct UsedTokens(Mutex<BTreeSet<(SystemTime, u128)>>);

impl TokenLog for UsedTokens {
    fn check_and_insert(
        &self,
        nonce: u128,
        issued: SystemTime,
        _lifetime: Duration,
    ) -> Result<(), TokenReuseError> {
        let token = (issued, nonce);
        let mut used = self.0.lock();
        if !used.insert(token) {
            return Err(TokenReuseError);
        }
        // A token that is older than all those in a full log may be a forgotten one. Refusing it only costs a Retry.
        if used.len() > MAX_USED_TOKENS && used.pop_first() == Some(token) {
            return Err(TokenReuseError);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_token_counts_once_also_after_it_is_forgotten() {
        let log = UsedTokens::default();
        let counts = |n: u64| {
            let issued = SystemTime::UNIX_EPOCH + Duration::from_secs(n);
            log.check_and_insert(n.into(), issued, Duration::MAX).is_ok()
        };
        let mut tokens = 0..2 * MAX_USED_TOKENS as u64;
        assert!(tokens.clone().all(counts));
        assert!(!tokens.any(counts));
        assert_eq!(log.0.lock().len(), MAX_USED_TOKENS);
    }
}

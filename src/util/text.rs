//! Decodes text files, and makes text from a peer safe for logs, errors and terminals.

use std::borrow::Cow;
use std::fmt::{self, Display, Write};

/// The text of an application's error is cut to so many bytes.
pub(crate) const MAX_ERROR_BYTES: usize = 4096;

/// Decodes a file as UTF-8, or as its byte order mark says. Windows PowerShell and some editors save text as UTF-16.
///
/// # Errors
/// The text with U+FFFD in place of each malformed sequence.
pub fn decode_file(bytes: &[u8]) -> Result<Cow<'_, str>, Cow<'_, str>> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed { Err(text) } else { Ok(text) }
}

/// Replaces each character that could break a line, drive a terminal or reorder text with its Rust escape, such as
/// `\n` or `\u{1b}`.
///
/// Backslashes stay as they are, so an error that passes through several nodes is escaped only once.
pub fn escape(text: &str) -> String {
    escape_truncated(text, usize::MAX)
}

/// Like [`escape`], but returns at most `limit` characters.
pub fn escape_truncated(text: &str, mut limit: usize) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        let sequence = needs_escape(c).then(|| c.escape_default());
        let len = sequence.as_ref().map_or(1, ExactSizeIterator::len);
        let Some(left) = limit.checked_sub(len) else { break };
        limit = left;
        match sequence {
            Some(sequence) => escaped.extend(sequence),
            None => escaped.push(c),
        }
    }
    escaped
}

/// The beginning of `text`, with at most `max_bytes`.
pub(crate) fn truncate(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

/// Formats at most `max_bytes` of `value`. Also returns the length of the whole text.
pub(crate) fn format_truncated(value: impl Display, max_bytes: usize) -> (String, usize) {
    struct Truncating {
        text: String,
        len: usize,
        max_bytes: usize,
    }

    impl Write for Truncating {
        fn write_str(&mut self, part: &str) -> fmt::Result {
            self.text.push_str(truncate(part, self.max_bytes.saturating_sub(self.len)));
            self.len = self.len.saturating_add(part.len());
            Ok(())
        }
    }

    let mut out = Truncating { text: String::new(), len: 0, max_bytes };
    write!(out, "{value}").expect("a Display implementation returned an error");
    (out.text, out.len)
}

/// The text of an application's error, for a peer or the log.
pub(crate) fn error_text(error: impl Display) -> String {
    format_truncated(error, MAX_ERROR_BYTES).0
}

/// Whether [`escape`] replaces the character.
pub fn needs_escape(c: char) -> bool {
    let separator = matches!(c, '\u{2028}' | '\u{2029}');
    let bidi = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || separator || bidi
}

/// Begins the text of a cluster secret, before its version.
pub(crate) const SECRET_MARKER: &str = "cqsecret";

/// Whether a text contains the beginning of a cluster secret.
pub fn holds_secret(text: &[u8]) -> bool {
    text.windows(SECRET_MARKER.len() + 18).any(|window| {
        window[..SECRET_MARKER.len()].eq_ignore_ascii_case(SECRET_MARKER.as_bytes())
            && window[SECRET_MARKER.len() + 2..].iter().all(u8::is_ascii_hexdigit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_counts_the_output_and_splits_no_escape() {
        assert_eq!([2, 3, 4].map(|limit| escape_truncated("é\nz", limit)), ["é", r"é\n", r"é\nz"]);
    }
}

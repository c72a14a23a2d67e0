//! Makes text from a peer safe for logs, errors and terminals.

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

/// Whether [`escape`] replaces the character.
pub fn needs_escape(c: char) -> bool {
    let separator = matches!(c, '\u{2028}' | '\u{2029}');
    let bidi = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || separator || bidi
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_counts_the_output_and_splits_no_escape() {
        assert_eq!([2, 3, 4].map(|limit| escape_truncated("é\nz", limit)), ["é", r"é\n", r"é\nz"]);
    }
}

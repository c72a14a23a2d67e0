//! Looks at the text of a PEM file, and finds mistakes that the parser does not report or explain.
//!
//! The command-line tool includes this file too, so it uses nothing else of the library.

use rustls::pki_types::pem;

/// The labels of the PEM blocks, each once. The PEM parser skips blocks with an unknown label, but an error
/// message should name them.
pub(super) fn labels(bytes: &[u8]) -> Vec<String> {
    let mut labels = Vec::new();
    for line in String::from_utf8_lossy(bytes).lines() {
        let label =
            line.strip_prefix("-----BEGIN ").and_then(|l| l.trim_end().strip_suffix("-----"));
        if let Some(label) = label
            && is_label(label.as_bytes())
            && !labels.iter().any(|known| known == label)
        {
            labels.push(label.to_owned());
        }
    }
    labels
}

/// Whether `text` is a few short words in capitals. If line breaks were lost, the parser takes a whole key for
/// the label, so nothing else may be quoted.
fn is_label(text: &[u8]) -> bool {
    let allowed = |byte: &u8| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'#' | b'.');
    let is_word = |word: &[u8]| word.len() <= 12 && word.iter().all(allowed);
    text.len() <= 40 && text.split(|byte| *byte == b' ').all(is_word)
}

/// Whether a path or a name contains PEM, PEM in base64 (as in a Kubernetes secret), or a key's bare base64.
pub(super) fn may_hold_key(text: &[u8]) -> bool {
    let markers: [&[u8]; 3] = [b"-----BEGIN", b"-----END", b"LS0tLS1CRUdJTi"];
    markers.iter().any(|marker| contains(text, marker)) || text.windows(64).any(begins_key)
}

/// Whether `line` is the base64 of a DER sequence that starts with a version number, as PKCS #1, PKCS #8 and
/// SEC 1 do. There is one pattern for each size of the sequence's length field.
fn begins_key(line: &[u8]) -> bool {
    matches!(
        line,
        [b'M', _, _, b'C', b'A', b'Q', ..]
            | [b'M', b'I', _, _, b'A', b'g', b'E', ..]
            | [b'M', b'I', b'I', _, _, _, b'I', b'B', ..]
    ) && line.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+/-_".contains(byte))
}

/// Whether the text has a private key that is protected by a passphrase.
pub(super) fn has_encrypted_key(bytes: &[u8]) -> bool {
    // OpenSSL's older format has the same label for encrypted and unencrypted keys. Only this header line
    // differs.
    labels(bytes).iter().any(|label| label == "ENCRYPTED PRIVATE KEY")
        || contains(bytes, b"Proc-Type: 4,ENCRYPTED")
}

/// Whether a certificate begins on the line on which another block ends. The parser skips such a certificate.
pub(super) fn lacks_line_break(bytes: &[u8]) -> bool {
    contains(bytes, b"----------BEGIN CERTIFICATE-----")
}

/// Says what [`lacks_line_break`] has found.
pub(super) const NO_LINE_BREAK: &str = "a line break is missing before a certificate";

/// Whether `bytes` begin like a certificate or a key in DER: with a sequence and its length, which has two
/// forms.
pub(super) fn looks_like_der(bytes: &[u8]) -> bool {
    match bytes {
        [0x30, 0x81 | 0x82, ..] => true,
        // The shortest keys have a length of one byte. A text can begin with the same two bytes, so also
        // compare the length with the file's.
        [0x30, length, content @ ..] => *length < 0x80 && usize::from(*length) == content.len(),
        _ => false,
    }
}

/// Describes an error of the parser. The parser's own messages quote the input, which may be a private key.
pub(super) fn describe(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { end_marker } if is_label(end_marker) => {
            format!("the block {} has no end line", String::from_utf8_lossy(end_marker))
        }
        pem::Error::MissingSectionEnd { .. } => LOST_LINE_BREAKS.to_owned(),
        pem::Error::IllegalSectionStart { line }
            if may_hold_key(line.get(1..).unwrap_or_default()) =>
        {
            LOST_LINE_BREAKS.to_owned()
        }
        pem::Error::IllegalSectionStart { .. } => {
            "a BEGIN line does not end in five dashes".to_owned()
        }
        pem::Error::Base64Decode(_) => "a block is not valid base64".to_owned(),
        _ => "a block cannot be read".to_owned(),
    }
}

const LOST_LINE_BREAKS: &str = "a BEGIN line holds more than a label: its line breaks were probably lost, \
                                as by `echo $KEY` without quotes, or written as \\n";

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack.windows(needle.len()).any(|window| window == needle)
}

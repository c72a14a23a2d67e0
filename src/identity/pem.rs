//! Reads PEM as editors, YAML and environment variables leave it, and reports every part that it cannot read.
//!
//! No message quotes the file, which may hold a key.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::util::text::{decode_file, holds_secret};

/// The largest file, in bytes. Only revocation lists come near it.
pub(crate) const MAX_FILE: usize = 16 * 1024 * 1024;

/// Further problems of a file are not reported.
const MAX_PROBLEMS: usize = 8;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
/// `-----BEGIN` in base64, as a Kubernetes secret holds it.
const BEGIN_IN_BASE64: &str = "LS0tLS1CRUdJTi";

const BINARY: &str = "a part is binary, probably DER: convert it with `openssl x509 -inform der -in FILE`, or `openssl pkey` likewise. If it is a CRL, it is damaged";

/// How the object identifiers of PKCS #7's content types begin.
const PKCS7: [u8; 8] = [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x07];

/// Reads a file up to 16 MiB, so that a device or a log file fails at once.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_FILE {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, too_large()));
    }
    Ok(bytes)
}

fn too_large() -> String {
    format!("it is larger than the limit of {} MiB", MAX_FILE >> 20)
}

/// What a file holds.
#[derive(Default)]
pub struct Blocks {
    /// The certificates, in their order.
    pub certificates: Vec<CertificateDer<'static>>,
    /// The private keys that are not encrypted.
    pub keys: Vec<PrivateKeyDer<'static>>,
    /// The CRLs, whether they were PEM or DER.
    pub crls: Vec<CertificateRevocationListDer<'static>>,
    /// Whether there is a private key that needs a passphrase.
    pub encrypted: bool,
    /// The labels of all blocks, each once.
    pub labels: Vec<String>,
    /// Whether the file is one certificate or key in DER.
    pub der: bool,
    /// The parts that cannot be read, each with its remedy.
    pub problems: Vec<String>,
    /// The first of those that is or may hide a CRL.
    pub(super) lost_crl: Option<String>,
}

impl Blocks {
    /// Never fails: see [`problems`](Self::problems).
    pub fn read(bytes: &[u8]) -> Self {
        let mut blocks = Self::default();
        if bytes.len() > MAX_FILE {
            blocks.report(too_large());
            return blocks;
        }
        let bytes = &blocks.take_der_crls(bytes);
        let text = blocks.normalize(bytes);
        let is_wrapped = text.contains(BEGIN_IN_BASE64) && !text.contains(BEGIN);
        let unwrapped = is_wrapped.then(|| decode(text.trim().trim_matches(['"', '\''])));
        let text = unwrapped.flatten().map_or(text, |bytes| blocks.normalize(&bytes));
        let mut rest = &text[..];
        while let Some((between, block)) = rest.split_once(BEGIN) {
            blocks.check_between(between);
            let disabled = between.ends_with(|c: char| c.is_ascii_alphanumeric());
            rest = blocks.take(block, disabled);
        }
        let container = container(bytes);
        blocks.der = rest.len() == text.len() && container.is_none() && looks_like_der(bytes);
        if let Some(container) = container {
            blocks.report(container);
        } else if !blocks.der {
            blocks.check_between(rest);
            if bytes.windows(2).any(is_sequence) {
                blocks.report(BINARY);
            }
        }
        if rest.contains("Certificate Revocation List (CRL)") {
            blocks.report(
                "it ends with the text dump of a CRL, but lacks the CRL itself: omit `-noout`",
            );
        }
        if (1..BEGIN.len()).any(|len| rest.rsplit(['\n', '\r']).next() == Some(&BEGIN[..len])) {
            blocks.report("it ends within a BEGIN line: copy the file again");
        }
        blocks
    }

    /// Takes the CRLs in DER, which is how CAs serve them, and returns the rest.
    fn take_der_crls(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let (mut rest, mut misses) = (Vec::with_capacity(bytes.len()), 0);
        while misses < MAX_PROBLEMS
            && let Some(start) = bytes.windows(2).position(is_sequence)
        {
            let (before, from) = bytes.split_at(start);
            rest.extend_from_slice(before);
            if let Ok((after, _)) = CertificateRevocationList::from_der(from) {
                self.crls.push(from[..from.len() - after.len()].to_vec().into());
                self.label("X509 CRL");
                rest.push(b'\n');
                bytes = after;
            } else {
                misses += 1;
                rest.push(from[0]);
                bytes = &from[1..];
            }
        }
        rest.extend_from_slice(bytes);
        rest
    }

    fn label(&mut self, label: &str) {
        if !self.labels.iter().any(|known| known == label) && self.labels.len() < MAX_PROBLEMS {
            self.labels.push(label.into());
        }
    }

    /// Undoes escaped line breaks, and drops comment lines.
    fn normalize(&mut self, bytes: &[u8]) -> String {
        // A comment may have any encoding. PowerShell's `>>` appends UTF-16 to any file, which puts a NUL beside each character.
        let (Ok(text) | Err(text)) = decode_file(bytes);
        let text = text.replace('\0', "");
        // A block in the wrong encoding decodes without an error, but to other characters.
        let without_nuls = String::from_utf8_lossy(bytes).replace('\0', "");
        if without_nuls.matches(BEGIN).count() > text.matches(BEGIN).count() {
            self.report("a part has another encoding than the beginning of the file: save each part as UTF-8, and join them again");
        }
        let text = text.replace("\\n", "\n").replace("\\r", "\n").replace("\\/", "/");
        let is_comment = |line: &&str| {
            // Byte order marks are not ASCII.
            let start = line.trim_start_matches(|c: char| c.is_whitespace() || !c.is_ascii());
            // A line of base64 may begin with two slashes too.
            start.starts_with(['#', ';']) || (start.starts_with("//") && start.contains(BEGIN))
        };
        let (comments, lines): (Vec<_>, Vec<_>) =
            text.split_inclusive(['\n', '\r']).partition(is_comment);
        for line in comments.iter().filter(|line| line.contains(BEGIN) && line.contains(END)) {
            self.report_block(
                line,
                "a whole block is on a comment line: insert a line break before it, or remove it",
            );
        }
        lines.concat()
    }

    /// Takes the block that begins with its label in `text`, and returns what follows it.
    fn take<'a>(&mut self, text: &'a str, disabled: bool) -> &'a str {
        let (block, next) = text.split_at(text.find(BEGIN).unwrap_or(text.len()));
        let Some((label, body)) = block.split_once(DASHES).filter(|(label, _)| is_label(label))
        else {
            self.report("a BEGIN line has no label that ends in five dashes: copy the file again");
            return next;
        };
        self.label(label);
        let Some((body, after)) = body.split_once(&format!("{END}{label}{DASHES}")) else {
            self.report(format!("the block {label} has no end line: copy the file again"));
            return next;
        };
        if disabled {
            self.report_block(label, format!(
                "no line break before the BEGIN line of a {label}: insert one, or remove the block"
            ));
        } else if label == "ENCRYPTED PRIVATE KEY" || body.contains("Proc-Type: 4,ENCRYPTED") {
            self.encrypted = true;
        } else if let Some(der) = decode(body) {
            self.add(label, der);
        } else {
            self.report_block(
                label,
                format!("the block {label} is not valid base64: copy the file again"),
            );
        }
        &text[block.len() - after.len()..]
    }

    fn add(&mut self, label: &str, der: Vec<u8>) {
        // Windows CAs label a PKCS #7 chain as a certificate.
        let is_pkcs7 = der.windows(PKCS7.len()).take(9).any(|window| window == PKCS7);
        match if is_pkcs7 { "PKCS7" } else { label } {
            "CERTIFICATE" | "X509 CERTIFICATE" => self.certificates.push(der.into()),
            "TRUSTED CERTIFICATE" if is_one_sequence(&der) => self.certificates.push(der.into()),
            "TRUSTED CERTIFICATE" => self.report_block(
                label,
                "a TRUSTED CERTIFICATE has trust settings that only OpenSSL knows: remove them with `openssl x509 -in FILE`",
            ),
            "PRIVATE KEY" => self.keys.push(PrivateKeyDer::Pkcs8(der.into())),
            "RSA PRIVATE KEY" => self.keys.push(PrivateKeyDer::Pkcs1(der.into())),
            "EC PRIVATE KEY" => self.keys.push(PrivateKeyDer::Sec1(der.into())),
            "X509 CRL" => self.crls.push(der.into()),
            // Tools write these beside keys and certificates, and they hold neither.
            "EC PARAMETERS" | "DH PARAMETERS" | "PUBLIC KEY" | "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => {}
            "PKCS7" | "CMS" => self.report("a block is PKCS #7: convert it with `openssl pkcs7 -print_certs -in FILE`"),
            "OPENSSH PRIVATE KEY" => self.report_block(label, "the key has OpenSSH's format: convert it with `ssh-keygen -p -m PKCS8 -f FILE`"),
            _ => self.report_block(label, format!("the block {label} has an unknown type: remove it")),
        }
    }

    /// Text between blocks is a comment, unless it looks like something that was meant to be read.
    fn check_between(&mut self, text: &str) {
        let is_binary =
            |c: char| c.is_ascii_control() && !c.is_ascii_whitespace() && !"\x1a\x1b".contains(c);
        let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
        let is_bare =
            |word: &str| word.len() >= 60 && word.starts_with('M') && word.bytes().all(is_base64);
        // cfssl prints a CRL as bare base64.
        let mut is_crl = |word: &str| {
            let is_one =
                |der: &Vec<u8>| matches!(CertificateRevocationList::from_der(der), Ok(([], _)));
            decode(word).filter(is_one).map(|der| self.crls.push(der.into())).is_some()
        };
        let bare = text.split_whitespace().filter(|word| is_bare(word) && !is_crl(word)).count();
        let lower = text.to_ascii_lowercase();
        if text.contains(is_binary) {
            self.report(BINARY);
        } else if text.contains(BEGIN_IN_BASE64) {
            self.report("a part is PEM in base64: decode it with `base64 -d FILE`");
        } else if text.contains("BEGIN CERTIFICATE") || text.contains(END) || bare > 0 {
            self.report("a block has no intact BEGIN line: copy the file again");
        } else if ["<html", "<?xml", "404 page not found"].iter().any(|page| lower.contains(page)) {
            self.report(
                "a part is a web page, probably from a failed download: fetch the file again",
            );
        }
    }

    /// For a part that could be anything.
    fn report(&mut self, problem: impl Into<String>) {
        self.report_block("CRL", problem);
    }

    /// For a block that has both of its boundaries, so that its `label` says what it holds.
    fn report_block(&mut self, label: &str, problem: impl Into<String>) {
        let problem = problem.into();
        if label.contains("CRL") {
            self.lost_crl.get_or_insert_with(|| problem.clone());
        }
        if self.problems.len() < MAX_PROBLEMS && !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }
}

fn decode(text: &str) -> Option<Vec<u8>> {
    let compact: String = text.chars().filter(|c| !c.is_whitespace()).collect();
    STANDARD_NO_PAD.decode(compact.trim_end_matches('=')).ok()
}

/// Names a binary container by the object identifier of its content.
fn container(bytes: &[u8]) -> Option<&'static str> {
    let identifier = bytes.windows(PKCS7.len() + 1).find(|window| window.starts_with(&PKCS7));
    match identifier.and_then(<[u8]>::last) {
        Some(2) => {
            Some("it is PKCS #7: convert it with `openssl pkcs7 -inform der -print_certs -in FILE`")
        }
        Some(_) => Some("it is PKCS #12: convert it with `openssl pkcs12 -noenc -in FILE`"),
        None if bytes.starts_with(&[0xfe, 0xed, 0xfe, 0xed]) => Some(
            "it is a Java key store: convert it with `keytool -importkeystore`, and then `openssl pkcs12`",
        ),
        None => None,
    }
}

/// Whether `text` is a few short words in capitals. If dashes were lost, a whole key may stand in the label's position.
fn is_label(text: &str) -> bool {
    let allowed = |byte: u8| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'#' | b'.');
    text.len() <= 40 && text.split(' ').all(|word| word.len() <= 12 && word.bytes().all(allowed))
}

/// These two bytes begin a long sequence in DER, and occur in no UTF-8 text.
fn is_sequence(pair: &[u8]) -> bool {
    matches!(pair, [0x30, 0x81..=0x84])
}

fn is_one_sequence(der: &[u8]) -> bool {
    matches!(der, [0x30, 0x82, high, low, content @ ..] if usize::from(u16::from_be_bytes([*high, *low])) == content.len())
}

/// Whether `bytes` begin like a certificate or a key in DER: with a sequence and its length, which has two
/// forms.
fn looks_like_der(bytes: &[u8]) -> bool {
    match bytes {
        [0x30, 0x81 | 0x82, ..] => true,
        // The shortest keys have a length of one byte. A text can begin with the same two bytes, so also
        // compare the length with the file's.
        [0x30, length, content @ ..] => *length < 0x80 && usize::from(*length) == content.len(),
        _ => false,
    }
}

/// Whether a path or a name contains a cluster secret, or a part of a key.
pub fn may_hold_key(text: &[u8]) -> bool {
    holds_secret(text) || may_hold_pem(text)
}

/// Whether a text contains PEM, PEM in base64, or a key's bare base64.
pub fn may_hold_pem(text: &[u8]) -> bool {
    let contains =
        |marker: &str| text.windows(marker.len()).any(|window| window == marker.as_bytes());
    [BEGIN.trim_end(), END.trim_end(), BEGIN_IN_BASE64].into_iter().any(contains)
        || text.windows(64).any(begins_key)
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

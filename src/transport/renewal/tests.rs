//! Tests when changed identity files are used or reported, and when the node warns of a certificate's end.

use std::time::{Duration, Instant, SystemTime};

use super::reload::Reload;
use super::watcher::{Step, Watcher};
use crate::identity::Warnings;
use crate::identity::dev_certs::DevCa;
use crate::identity::files::{Contents, IdentityFiles};
use crate::identity::{Certificate, IdentityError};

const SECOND: Duration = Duration::from_secs(1);
const PERIOD: Duration = Duration::from_secs(10);
const DAY: Duration = Duration::from_secs(86_400);

/// A watcher that sees contents, given by a number, at times in seconds from the beginning.
struct Shown {
    watcher: Watcher,
    begin: Instant,
}

impl Shown {
    fn new(period: Duration) -> Self {
        Self { watcher: Watcher::new(period), begin: Instant::now() }
    }

    fn see(&mut self, at: f64, content: u8) -> Step {
        self.watcher.see(self.begin + SECOND.mul_f64(at), [content; 32])
    }

    fn reject(&mut self, at: f64) -> bool {
        self.watcher.reject(self.begin + SECOND.mul_f64(at))
    }
}

#[test]
fn a_content_is_tried_when_it_has_not_changed_for_a_second() {
    let mut files = Shown::new(PERIOD);
    assert_eq!(files.see(0.0, 1), Step::Wait);
    assert_eq!(files.watcher.pause(Step::Wait), SECOND);
    // The three files are written one after another.
    assert_eq!(files.see(1.0, 2), Step::Wait);
    assert_eq!(files.see(1.9, 2), Step::Wait);
    assert_eq!(files.see(2.0, 2), Step::Try);
    files.watcher.accept();
    assert_eq!(files.see(3.0, 2), Step::Rest);
    assert_eq!(files.watcher.pause(Step::Rest), PERIOD);
    // The content changes and changes back at once, as when a link is replaced. Nothing has happened.
    assert_eq!(files.see(13.0, 3), Step::Wait);
    assert_eq!(files.see(14.0, 2), Step::Rest);
    // This content was seen before, but has only just come back.
    assert_eq!(files.see(20.0, 3), Step::Wait);
}

#[test]
fn a_bad_content_that_was_taken_back_is_reported_when_it_comes_again() {
    let mut files = Shown::new(PERIOD);
    files.see(0.0, 1);
    files.see(1.0, 1);
    files.watcher.accept();
    for begin in [100.0, 200.0] {
        files.see(begin, 2);
        assert_eq!(files.see(begin + 10.0, 2), Step::Try);
        assert!(files.reject(begin + 10.0));
        assert_eq!(files.see(begin + 20.0, 1), Step::Rest);
    }
}

#[test]
fn a_short_period_replaces_the_second() {
    let mut files = Shown::new(SECOND / 20);
    assert_eq!(files.see(0.0, 1), Step::Wait);
    assert_eq!(files.watcher.pause(Step::Wait), SECOND / 20);
    assert_eq!(files.see(0.06, 1), Step::Try);
}

#[test]
fn a_bad_content_is_reported_once_and_tried_again() {
    let mut files = Shown::new(PERIOD);
    files.see(0.0, 1);
    assert_eq!(files.see(1.0, 1), Step::Try);
    assert!(!files.reject(1.0), "it may be unfinished");
    assert_eq!(files.see(10.0, 1), Step::Try);
    assert!(files.reject(10.0));
    for n in 1..1_000 {
        let at = 10.0 + f64::from(n);
        assert_eq!(files.see(at, 1), Step::Try, "its time may come");
        assert!(!files.reject(at));
    }
    // The files get another fault.
    files.see(2_000.0, 2);
    assert_eq!(files.see(2_010.0, 2), Step::Try);
    assert!(files.reject(2_010.0));
    // After a good content, the same fault is reported again.
    files.see(3_000.0, 3);
    assert_eq!(files.see(3_001.0, 3), Step::Try);
    files.watcher.accept();
    files.see(4_000.0, 2);
    files.see(4_010.0, 2);
    assert!(files.reject(4_010.0));
}

fn certificate(number: u8, life: Duration) -> Certificate {
    let not_before = SystemTime::UNIX_EPOCH + 1_000 * DAY;
    Certificate { fingerprint: [number; 32], not_before, not_after: not_before + life }
}

/// Looks every hour, and returns the days of `days` on which a warning comes.
fn said(warnings: &mut Warnings, days: std::ops::Range<u32>, lead: Duration) -> Vec<u32> {
    let begin = certificate(0, DAY).not_before;
    let hours = days.start * 24..days.end * 24;
    let due = |hour: &u32| warnings.due(begin + *hour * (DAY / 24), lead).is_some();
    hours.filter(due).map(|hour| hour / 24).collect()
}

#[test]
fn warnings_come_daily_from_a_certificate_s_last_week_on() {
    let mut warnings = Warnings::default();
    assert_eq!(said(&mut warnings, 0..200, 7 * DAY), [0_u32; 0], "there is none");
    warnings.watch(Some(certificate(1, 90 * DAY)));
    assert_eq!(said(&mut warnings, 0..86, 7 * DAY), [83, 84, 85]);
    // The peer shows the same certificate over another connection.
    warnings.watch(Some(certificate(1, 90 * DAY)));
    assert_eq!(said(&mut warnings, 86..93, 7 * DAY), [86, 87, 88, 89, 90, 91, 92], "expired too");
    warnings.watch(Some(certificate(2, 97 * DAY)));
    assert_eq!(said(&mut warnings, 93..95, 7 * DAY), [93, 94], "another, that is late as well");
    warnings.watch(Some(certificate(3, 300 * DAY)));
    assert_eq!(said(&mut warnings, 95..290, 7 * DAY), [0_u32; 0]);
}

#[test]
fn warnings_of_a_short_certificate_come_in_its_last_quarter() {
    let mut warnings = Warnings::default();
    warnings.watch(Some(certificate(1, 8 * DAY)));
    assert_eq!(said(&mut warnings, 0..8, 7 * DAY), [6, 7]);
    warnings.watch(Some(certificate(2, 8 * DAY)));
    assert_eq!(said(&mut warnings, 0..8, DAY), [7], "what is asked for is shorter");
    // As docs/rotation.md describes: a certificate of 24 hours is renewed when eight are left. There must be no
    // warning while that takes its time.
    let issued = certificate(3, DAY);
    warnings.watch(Some(issued));
    let at = |left: u32| issued.not_after - left * (DAY / 24);
    assert_eq!(warnings.due(at(8), 7 * DAY), None);
    assert_eq!(warnings.due(at(7), 7 * DAY), None);
    assert_eq!(warnings.due(at(6), 7 * DAY), Some(issued.not_after));
}

#[test]
fn warnings_go_on_after_the_clock_was_set_back() {
    let mut warnings = Warnings::default();
    warnings.watch(Some(certificate(1, 90 * DAY)));
    assert_eq!(said(&mut warnings, 89..90, 7 * DAY), [89]);
    assert_eq!(said(&mut warnings, 84..87, 7 * DAY), [84, 85, 86]);
}

#[test]
fn different_contents_have_different_hashes() {
    let ca = DevCa::new("files").unwrap();
    let issued = ca.issue(&["a.test"]).unwrap();
    let parts = || [&*issued.chain, &*issued.key, ca.certificate()];
    let contents = |parts: [&str; 3]| Contents(parts.map(|part| Ok(part.as_bytes().to_vec())));
    let [chain, key, bundle] = parts();
    let unreadable = |kind: std::io::ErrorKind| {
        Contents([Ok(chain.into()), Err(kind.into()), Ok(bundle.into())])
    };
    let all = [
        contents(parts()),
        contents([key, chain, bundle]),
        contents([chain, "", bundle]),
        contents(["", chain, bundle]),
        unreadable(std::io::ErrorKind::NotFound),
        unreadable(std::io::ErrorKind::PermissionDenied),
    ];
    let hashes: std::collections::HashSet<_> = all.iter().map(Contents::hash).collect();
    assert_eq!(hashes.len(), all.len());
    assert_eq!(contents(parts()).hash(), all[0].hash());

    let files = IdentityFiles::new("/x/tls.crt", "/x/tls.key", "/x/ca.crt");
    let load = |contents, now| match Reload::parse(&files, contents, None, now) {
        Reload::Whole(identity) => Ok(identity),
        Reload::Failed(error, _) => Err(error),
    };
    load(contents(parts()), SystemTime::now()).unwrap();
    let error = load(unreadable(std::io::ErrorKind::NotFound), SystemTime::now()).unwrap_err();
    assert!(matches!(error, IdentityError::Read { .. }));
    assert!(error.to_string().contains("private key /x/tls.key"), "{error}");
    // The dates are compared with the time that is passed in.
    let error = load(contents(parts()), SystemTime::now() + 40 * DAY).unwrap_err();
    assert!(matches!(error, IdentityError::Expired { .. }), "{error}");
}

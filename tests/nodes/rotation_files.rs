//! Certificates, keys and CA bundles from files, on call and watched, over real sockets. The watch looks
//! every few milliseconds here; how it decides is tested without files and clocks, beside it.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use cluster_quic::certs::DevCertificate;
use cluster_quic::errors::{BindError, IdentityError};
use cluster_quic::{Config, DevCa, DevCertOptions, Event, IdentityFiles};
use kit::{Folder, HOST, LIMIT, until};
use tokio::time::sleep;

use crate::node::{self, DAY, Node, tell};

const HOUR: Duration = Duration::from_secs(3600);

/// Long enough for a new file to be whole, short enough to wait for.
const PERIOD: Duration = Duration::from_millis(25);

fn put(dir: &Folder, issued: &DevCertificate, bundle: &str) {
    for (name, text) in files_of(issued, bundle) {
        fs::write(dir.join(name), text).unwrap();
    }
}

fn files_in(dir: &Folder) -> IdentityFiles {
    IdentityFiles::new(dir.join("tls.crt"), dir.join("tls.key"), dir.join("ca.crt"))
}

/// Names and contents.
fn files_of<'a>(issued: &'a DevCertificate, bundle: &'a str) -> [(&'static str, &'a str); 3] {
    [("tls.crt", &issued.chain), ("tls.key", &issued.key), ("ca.crt", bundle)]
}

/// Certificates of one life each, so that they can be told apart by it.
fn issue(ca: &DevCa, days: u32) -> DevCertificate {
    node::issue(ca, days * DAY)
}

fn bind(files: &IdentityFiles) -> Node {
    Node::bind(Config::builder("files"), &files.load().unwrap())
}

async fn renewed(node: &mut Node) -> SystemTime {
    node.event(|event| match event {
        Event::IdentityRenewed { expires, .. } => Some(*expires),
        Event::IdentityRejected { reason } => panic!("rejected: {reason}"),
        _ => None,
    })
    .await
}

async fn rejected(node: &mut Node) -> String {
    node.event(|event| match event {
        Event::IdentityRejected { reason } => Some(reason.clone()),
        Event::IdentityRenewed { .. } => panic!("renewed"),
        _ => None,
    })
    .await
}

/// That nothing is said of identities for a few periods.
async fn silence(node: &mut Node) {
    sleep(8 * PERIOD).await;
    for event in node.events_so_far().await {
        let about = matches!(event, Event::IdentityRenewed { .. } | Event::IdentityRejected { .. });
        assert!(!about, "{event:?}");
    }
}

#[tokio::test]
async fn files_are_taken_on_call_and_bad_ones_are_errors() {
    let (ca, dir) = (DevCa::new("ca").unwrap(), Folder::new());
    put(&dir, &issue(&ca, 10), ca.certificate());
    let (files, mut node, peer) = (files_in(&dir), bind(&files_in(&dir)), bind(&files_in(&dir)));
    let connection = node.connect(&peer).await;
    let old = node.identity_expires();

    let better = issue(&ca, 20);
    fs::write(dir.join("tls.crt"), &better.chain).unwrap();
    let error = node.renew_from_files(&files).unwrap_err();
    assert!(matches!(error, BindError::Identity(IdentityError::KeyMismatch { .. })), "{error}");
    assert!(error.to_string().contains("tls.key"), "{error}");
    fs::write(dir.join("tls.key"), &better.key).unwrap();
    fs::remove_file(dir.join("ca.crt")).unwrap();
    let error = node.renew_from_files(&files).unwrap_err();
    assert!(matches!(error, BindError::Identity(IdentityError::Read { .. })), "{error}");
    let elsewhere = ca.issue(&["elsewhere.example"]).unwrap();
    put(&dir, &elsewhere, ca.certificate());
    let error = node.renew_from_files(&files).unwrap_err();
    assert!(matches!(error, BindError::OwnName { .. }), "{error}");
    assert_eq!(node.identity_expires(), old, "the old identity stays");
    connection.tell(tell(0)).unwrap();
    connection.flush().await.unwrap();
    assert_eq!(connection.stats().associations, 1, "and so does the connection");

    put(&dir, &better, ca.certificate());
    node.renew_from_files(&files).unwrap();
    assert!(node.identity_expires() > old);
    assert_eq!(Some(renewed(&mut node).await), node.identity_expires());
}

/// As a Kubernetes volume has it: the files are links into `..data`, a link that is replaced by a rename.
#[cfg(unix)]
struct Volume<'a> {
    dir: &'a Folder,
    versions: u32,
}

#[cfg(unix)]
impl Volume<'_> {
    fn publish(&mut self, issued: &DevCertificate, bundle: &str) {
        use std::os::unix::fs::symlink;
        self.versions += 1;
        let version = format!("..{}", self.versions);
        fs::create_dir(self.dir.join(&version)).unwrap();
        for (name, content) in files_of(issued, bundle) {
            fs::write(self.dir.join(&version).join(name), content).unwrap();
            if self.versions == 1 {
                symlink(std::path::Path::new("..data").join(name), self.dir.join(name)).unwrap();
            }
        }
        symlink(&version, self.dir.join("..data_tmp")).unwrap();
        fs::rename(self.dir.join("..data_tmp"), self.dir.join("..data")).unwrap();
        if self.versions > 1 {
            let before = format!("..{}", self.versions - 1);
            fs::remove_dir_all(self.dir.join(&before)).unwrap();
        }
    }
}

#[cfg(unix)]
#[tokio::test]
async fn a_kubernetes_volume_is_followed_and_standing_connections_with_it() {
    let (ca, new_ca) = (DevCa::new("ca").unwrap(), DevCa::new("new").unwrap());
    let (dir, other) = (Folder::new(), Folder::new());
    let mut volume = Volume { dir: &dir, versions: 0 };
    volume.publish(&issue(&ca, 10), ca.certificate());
    put(&other, &issue(&ca, 10), ca.certificate());
    let (mut node, mut peer) = (bind(&files_in(&dir)), bind(&files_in(&other)));
    let watch = node.watch_identity(files_in(&dir), PERIOD);
    peer.watch_identity(files_in(&other), PERIOD).detach();
    let seen = peer.connect(&node).await;
    silence(&mut node).await;

    // A certificate, then another CA in three steps.
    let both = format!("{}{}", ca.certificate(), new_ca.certificate());
    let leaf = issue(&ca, 20);
    volume.publish(&leaf, ca.certificate());
    assert_eq!(Some(renewed(&mut node).await), node.identity_expires());
    until("the peer sees it", || seen.stats().certificate_expires == node.identity_expires()).await;
    volume.publish(&leaf, &both);
    renewed(&mut node).await;
    put(&other, &issue(&ca, 10), &both);
    renewed(&mut peer).await;
    volume.publish(&issue(&new_ca, 30), &both);
    renewed(&mut node).await;
    put(&other, &issue(&new_ca, 30), new_ca.certificate());
    renewed(&mut peer).await;
    until("the peer sees it", || seen.stats().certificate_expires == node.identity_expires()).await;
    assert_eq!(seen.stats().state, cluster_quic::observability::PeerState::Connected);
    assert!(watch.last_error().is_none());
    silence(&mut node).await;
}

#[tokio::test]
async fn what_is_not_in_order_keeps_the_old_identity_and_is_reported_once() {
    let (ca, dir) = (DevCa::new("ca").unwrap(), Folder::new());
    put(&dir, &issue(&ca, 10), ca.certificate());
    let mut node = bind(&files_in(&dir));
    let old = node.identity_expires();
    let watch = node.watch_identity(files_in(&dir), PERIOD);

    // The certificate without its key, for good.
    let better = issue(&ca, 20);
    fs::write(dir.join("tls.crt"), &better.chain).unwrap();
    let reason = rejected(&mut node).await;
    assert!(reason.contains("does not belong") && reason.contains("tls.key"), "{reason}");
    let error = watch.last_error().unwrap();
    assert!(matches!(&*error, BindError::Identity(IdentityError::KeyMismatch { .. })), "{error}");
    silence(&mut node).await;
    // Gone altogether: another fault, and news.
    fs::remove_file(dir.join("tls.crt")).unwrap();
    let reason = rejected(&mut node).await;
    assert!(reason.contains("tls.crt") && reason.contains("cannot be read"), "{reason}");
    silence(&mut node).await;
    // For another host.
    put(&dir, &ca.issue(&["elsewhere.example"]).unwrap(), ca.certificate());
    let reason = rejected(&mut node).await;
    assert!(reason.contains("elsewhere.example"), "{reason}");
    assert!(matches!(&*watch.last_error().unwrap(), BindError::OwnName { .. }));
    assert_eq!(node.identity_expires(), old);
    // In order at last. What is the same but for the way it is written is no news.
    put(&dir, &better, ca.certificate());
    assert!(renewed(&mut node).await > old.unwrap());
    assert!(watch.last_error().is_none());
    // Broken again, and put back, which is what the node has: all is well.
    fs::remove_file(dir.join("tls.key")).unwrap();
    rejected(&mut node).await;
    assert!(watch.last_error().is_some());
    put(&dir, &better, ca.certificate());
    until("no error", || watch.last_error().is_none()).await;
    let same = format!("# our own\n{}", ca.certificate());
    fs::write(dir.join("ca.crt"), same).unwrap();
    silence(&mut node).await;
}

/// The node's clock decides when a certificate's time has come, with nothing new in the files.
#[tokio::test]
async fn a_certificate_whose_time_has_not_come_is_taken_when_it_has() {
    let (ca, dir) = (DevCa::new("ca").unwrap(), Folder::new());
    put(&dir, &issue(&ca, 10), ca.certificate());
    let ahead = Arc::new(AtomicU32::new(0));
    let hours = Arc::clone(&ahead);
    let config = Config::builder("files")
        .wall_clock(move || SystemTime::now() + HOUR * hours.load(Ordering::Relaxed));
    let mut node = Node::bind(config, &files_in(&dir).load().unwrap());
    let _watch = node.watch_identity(files_in(&dir), PERIOD);
    let now = SystemTime::now();
    let options = DevCertOptions {
        not_before: now + HOUR,
        not_after: now + 100 * DAY,
        ..DevCertOptions::default()
    };
    put(&dir, &ca.issue_with(&[HOST], &options).unwrap(), ca.certificate());
    let reason = rejected(&mut node).await;
    assert!(reason.contains("valid only from"), "{reason}");
    ahead.store(2, Ordering::Relaxed);
    renewed(&mut node).await;
}

#[tokio::test]
async fn the_watch_ends_with_the_transport_or_its_handle() {
    let (ca, dir) = (DevCa::new("ca").unwrap(), Folder::new());
    put(&dir, &issue(&ca, 10), ca.certificate());
    let mut node = bind(&files_in(&dir));
    let watch = node.watch_identity(files_in(&dir), PERIOD);
    assert!(!watch.is_finished());
    drop(watch);
    put(&dir, &issue(&ca, 20), ca.certificate());
    silence(&mut node).await;

    // Files that are ahead of the node when the watch begins are taken; dropping the transport ends it.
    let watch = node.watch_identity(files_in(&dir), PERIOD);
    renewed(&mut node).await;
    assert!(!watch.is_finished());
    drop(node);
    until("the watch ends with the last handle", || watch.is_finished()).await;

    let node = bind(&files_in(&dir));
    let watch = node.watch_identity(files_in(&dir), Duration::ZERO);
    // Half an hour between two looks does not hold up a shutdown.
    let slow = node.watch_identity(files_in(&dir), Duration::from_secs(1800));
    let report = node.shutdown(LIMIT).await;
    assert!(report.took < Duration::from_secs(10), "{:?}", report.took);
    until("the watch ends with a shutdown", || watch.is_finished() && slow.is_finished()).await;
}

/// As on a network file system whose server is away.
#[cfg(unix)]
#[tokio::test(start_paused = true)]
async fn a_file_that_cannot_be_read_to_its_end_is_reported() {
    let (dir, ca) = (Folder::new(), DevCa::new("files").unwrap());
    put(&dir, &issue(&ca, 10), ca.certificate());
    let mut node = bind(&files_in(&dir));
    // Reading a pipe waits for its writer.
    let pipe = dir.join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let files = IdentityFiles::new(&pipe, dir.join("tls.key"), dir.join("ca.crt"));
    let watch = node.transport.watch_identity(files, PERIOD);
    let reason = rejected(&mut node).await;
    assert!(reason.contains("pipe") && reason.contains("timed out"), "{reason}");
    assert!(watch.last_error().is_some());
    // The pipe's writer ends at once, so that the reading thread does.
    drop(fs::OpenOptions::new().write(true).open(&pipe).unwrap());
}

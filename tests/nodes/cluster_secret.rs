//! Nodes that share a secret in place of a CA.

use std::time::Duration;

use cluster_quic::certs::Naming;
use cluster_quic::errors::{CertificateProblem, IdentityError, Side};
use cluster_quic::options::OnExpiry;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{
    ClusterSecret, Config, DevCa, Duplex, Event, Identity, ItemReceiver, ItemSender, Method,
    MethodError, Settings,
};
use kit::{Folder, HOST, Log, Testbed};
use serde_json::json;
use tokio::time::sleep;

use crate::node::{DAY, Node, problem};

const PING: Method<(), ()> = Method::new("ping");

fn generate() -> String {
    ClusterSecret::generate().unwrap()
}

fn identity(secrets: &str) -> Identity {
    let config = Config::builder("rotation").advertise_host(HOST).build().unwrap();
    secrets.parse::<ClusterSecret>().unwrap().identity(&config).unwrap()
}

fn start(bed: &Testbed, identity: &Identity) -> Node {
    let node = bed.node(identity, |config| config.on_expiry(OnExpiry::End));
    PING.serve(&node, async |_, ()| Ok(())).unwrap();
    node
}

#[track_caller]
fn assert_hidden(secret: &str, printed: &str) {
    let digits = &secret[secret.find('_').unwrap() + 1..];
    assert!((0..digits.len() - 12).all(|n| !printed.contains(&digits[n..n + 12])), "{printed}");
}

#[tokio::test]
async fn nodes_with_the_same_secret_connect_under_each_naming() {
    let secret: ClusterSecret = generate().parse().unwrap();
    for (naming, host) in [
        (Naming::Host, "127.0.0.1"),
        (Naming::Host, "localhost"),
        (Naming::Shared("x.test".into()), "127.0.0.1"),
    ] {
        let [a, b] = [(); 2].map(|()| {
            let config = Config::builder("sys").advertise_host(host).naming(naming.clone());
            Node::bind(config.clone(), &secret.identity(&config.build().unwrap()).unwrap())
        });
        a.connect(&b).await;
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_secret_is_named_on_both_sides_and_never_logged() {
    let (log, _guard) = Log::begin(tracing::Level::TRACE);
    let (ours, theirs) = (generate(), generate());
    let from_ca = DevCa::new("ca").unwrap().identity(&[HOST]).unwrap();
    for (dialler, refused_by) in [
        (identity(&theirs), Side::Us),
        (identity(&format!("{theirs} {ours}")), Side::Peer),
        (from_ca, Side::Us),
    ] {
        let bed = Testbed::new(Pipe::default());
        let (mut a, b) = (start(&bed, &dialler), start(&bed, &identity(&ours)));
        bed.join(&a, &b);
        let error = PING.call(&a.transport, b.address(), &()).await.unwrap_err();
        assert!(error.to_string().contains("wrong cluster secret"), "{error}");
        assert_eq!(problem(&a.refused().await, refused_by), CertificateProblem::WrongSecret);
    }
    let printed =
        format!("{} {:?} {:?}", log.text(), identity(&ours), ours.parse::<ClusterSecret>());
    [ours, theirs].iter().for_each(|secret| assert_hidden(secret, &printed));
}

#[tokio::test(start_paused = true)]
async fn secret_is_rotated_without_a_failed_call() {
    let (bed, old, new) = (Testbed::new(Pipe::default()), generate(), generate());
    let nodes = [(); 4].map(|()| start(&bed, &identity(&old)));
    let pairs =
        || (0..4).flat_map(|a| (0..a).map(move |b| (a, b))).map(|(a, b)| (&nodes[a], &nodes[b]));
    pairs().for_each(|(a, b)| _ = bed.join(a, b));
    let (left_out, rotated) = nodes.split_last().unwrap();
    left_out.connect(&rotated[0]).await;
    for secrets in [format!("{old}\n{new}"), format!("{new}\n{old}"), new] {
        for node in rotated {
            node.renew(&identity(&secrets)).unwrap();
            for (a, b) in pairs().take(3) {
                PING.call(&a.transport, b.address(), &()).await.unwrap();
                a.to(b).disconnect();
                sleep(Duration::from_secs(1)).await;
                PING.call(&b.transport, a.address(), &()).await.unwrap();
            }
        }
    }
    PING.call(&left_out.transport, rotated[0].address(), &()).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn nodes_renew_their_certificates_by_themselves() {
    let (bed, secret) = (Testbed::new(Pipe::default()), generate());
    let [mut a, b] = [(); 2].map(|()| start(&bed, &identity(&secret)));
    bed.join(&a, &b);
    for _ in 0..20 {
        PING.call(&a.transport, b.address(), &()).await.unwrap();
        bed.turn_clock(5 * DAY);
        sleep(Duration::from_secs(30)).await;
    }
    assert!(a.identity_expires().unwrap() > bed.now() + 10 * DAY);
    let is_alarm =
        |event: &Event| matches!(event, Event::CertificateExpiring { .. } | Event::PeerDown { .. });
    let events = a.events_so_far().await;
    assert!(!events.iter().any(is_alarm), "{events:?}");
}

#[test]
fn file_may_be_saved_by_any_editor() {
    let (dir, text) = (Folder::new(), generate());
    let utf16 = |bytes: fn(u16) -> [u8; 2]| {
        Vec::from_iter(format!("\u{feff}{text}\r\n").encode_utf16().flat_map(bytes))
    };
    let texts = [
        format!("\u{feff}{text}\r\n"),
        format!("\n\t {text}\u{a0}\n\n"),
        format!("# the cluster\r{text}\r"),
    ];
    for bytes in texts
        .map(String::into_bytes)
        .into_iter()
        .chain([utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)])
    {
        dir.write("secret", bytes);
        assert_eq!(ClusterSecret::from_file(dir.join("secret")).unwrap(), text.parse().unwrap());
    }
}

#[test]
fn anything_else_is_refused_with_the_command_and_is_not_quoted() {
    let secret = generate();
    let mistyped =
        format!("{}{}{}", &secret[..20], if &secret[20..21] == "0" { 1 } else { 0 }, &secret[21..]);
    let (cut, bare) = (secret[..secret.len() - 1].to_owned(), secret[10..].to_owned());
    for text in [
        String::new(),
        "hunter2".into(),
        mistyped,
        cut,
        bare,
        format!("\"{secret}\""),
        format!("{secret} hunter2"),
    ] {
        let error = text.parse::<ClusterSecret>().unwrap_err();
        let printed = format!("{error} {error:?}");
        assert!(matches!(error, IdentityError::Secret { .. }), "{printed}");
        assert!(
            printed.contains("cluster-quic secret") && !printed.contains("hunter2"),
            "{printed}"
        );
        assert_hidden(&secret, &printed);
    }
    let misplaced = (
        Config::builder("sys").advertise_host(&secret).build(),
        secret.parse::<cluster_quic::Address>(),
    );
    assert_hidden(&secret, &format!("{misplaced:?}"));
    let error = ClusterSecret::from_file(&secret).unwrap_err();
    assert_hidden(&secret, &format!("{error} {error:?}"));
}

#[test]
fn settings_have_the_secret_or_its_file() {
    let (dir, secret) = (Folder::new(), generate());
    dir.write("secret", &secret);
    for value in [
        json!({ "secret": secret }),
        json!({ "secret": [secret] }),
        json!({ "secret_file": dir.join("secret") }),
    ] {
        let settings: Settings = serde_json::from_value(value).unwrap();
        assert_eq!(settings.load_secret().unwrap(), secret.parse().ok());
        assert_hidden(&secret, &format!("{settings:?}"));
    }
    for value in [
        json!({ "secret": secret, "secret_file": "secret" }),
        json!({ "secret_file": secret }),
        json!({ "retention": secret }),
        json!({ "identity": secret }),
        json!({ "secret": &secret[1..] }),
        json!({ &secret: 1 }),
    ] {
        assert_hidden(&secret, &serde_json::from_value::<Settings>(value).unwrap_err().to_string());
    }
}

const ECHO: Duplex<(), u8, u8> = Duplex::new("echo");

/// A stream that stays open.
struct Lasting(ItemSender<u8>, ItemReceiver<u8>);

impl Lasting {
    async fn open(from: &Node, to: &Node) -> Self {
        // It may be served already.
        let _ = ECHO.serve(to, async |_, (), mut items, mut echoes| {
            while let Some(item) = items.recv().await {
                echoes.send(&item?).await?;
            }
            Ok(())
        });
        let (items, echoes) = ECHO.open(&from.transport, to.address(), &()).await.unwrap();
        Self(items, echoes)
    }

    async fn echo(&mut self) -> Result<u8, MethodError> {
        self.0.send(&7).await?;
        self.1.recv().await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn no_stream_ends_in_half_a_year_of_renewals() {
    let (bed, secret) = (Testbed::new(Pipe::default()), generate());
    let [a, b] = [(); 2].map(|()| bed.node(&identity(&secret), |config| config));
    bed.join(&a, &b);
    let mut streams = Vec::new();
    for _week in 0..26 {
        streams.push(Lasting::open(&a, &b).await);
        bed.turn_clock(7 * DAY);
        sleep(Duration::from_secs(10)).await;
    }
    assert!(a.stats_of(b.address()).associations > 8);
    for stream in &mut streams {
        stream.echo().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn streams_outlast_new_certificates_of_either_node_or_both() {
    let (bed, ca) = (Testbed::new(Pipe::default()), DevCa::new("ca").unwrap());
    let nodes = [(); 2].map(|()| start(&bed, &ca.identity(&[HOST]).unwrap()));
    bed.join(&nodes[0], &nodes[1]);
    let mut streams = Vec::new();
    for renewed in [&nodes[..1], &nodes[1..], &nodes].repeat(5) {
        streams.push(Lasting::open(&nodes[0], &nodes[1]).await);
        renewed.iter().for_each(|node| node.renew(&ca.identity(&[HOST]).unwrap()).unwrap());
        sleep(Duration::from_secs(10)).await;
    }
    for stream in &mut streams {
        stream.echo().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn last_step_of_a_rotation_says_that_trust_was_withdrawn() {
    for first in [0, 1] {
        let (bed, old, new) = (Testbed::new(Pipe::default()), generate(), generate());
        let nodes = [(); 2].map(|()| start(&bed, &identity(&format!("{old} {new}"))));
        bed.join(&nodes[0], &nodes[1]);
        let mut stream = Lasting::open(&nodes[0], &nodes[1]).await;
        for (n, secrets) in [(0, format!("{new} {old}")), (1, format!("{new} {old}")), (first, new)]
        {
            stream.echo().await.unwrap();
            nodes[n].renew(&identity(&secrets)).unwrap();
            sleep(Duration::from_secs(10)).await;
        }
        let error = stream.echo().await.unwrap_err().to_string();
        assert!(error.contains("trust was withdrawn"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_moves_to_a_ca_and_back_without_a_failed_call() {
    let (bed, secret, ca) = (Testbed::new(Pipe::default()), generate(), kit::pki::Ca::new("ca"));
    let both = secret.parse::<ClusterSecret>().unwrap().ca_bundle().unwrap() + &ca.pem();
    let trusting_both = |identity: Identity| identity.with_ca_bundle(both.as_bytes()).unwrap();
    let steps = [
        identity(&secret),
        trusting_both(identity(&secret)),
        trusting_both(ca.identity(&[HOST])),
        ca.identity(&[HOST]),
    ];
    let [a, b] = [(); 2].map(|()| start(&bed, &steps[0]));
    bed.join(&a, &b);
    for step in [1, 2, 3, 2, 1, 0] {
        for node in [&a, &b] {
            node.renew(&steps[step]).unwrap();
            for _ in 0..100 {
                PING.call(&a.transport, b.address(), &()).await.unwrap();
                sleep(Duration::from_millis(20)).await;
            }
            a.to(&b).disconnect();
            sleep(Duration::from_secs(1)).await;
            PING.call(&b.transport, a.address(), &()).await.unwrap();
        }
    }
}

#[tokio::test]
async fn watched_file_is_reloaded_and_a_broken_one_changes_nothing() {
    let (dir, old, new, ca) = (Folder::new(), generate(), generate(), kit::pki::Ca::new("ca"));
    let bind = |identity| Node::bind(Config::builder("rotation"), &identity);
    let bundle = old.parse::<ClusterSecret>().unwrap().ca_bundle().unwrap() + &ca.pem();
    let mut node = bind(identity(&old).with_ca_bundle(bundle.as_bytes()).unwrap());
    dir.write("secret", &new[..40]);
    let _watch = node.watch_secret(dir.join("secret"), Duration::from_millis(10));
    let rejected = |event: &Event| {
        matches!(event, Event::IdentityRejected { .. }).then(|| format!("{event:?}"))
    };
    assert_hidden(&new, &node.event(rejected).await);
    let mut left_out = bind(identity(&old));
    left_out.connect(&node).await;

    dir.write("secret", &new);
    left_out.down().await;
    bind(identity(&new)).connect(&node).await;
    let bundle = new.parse::<ClusterSecret>().unwrap().ca_bundle().unwrap();
    bind(ca.identity(&[HOST]).with_ca_bundle(bundle.as_bytes()).unwrap()).connect(&node).await;
}

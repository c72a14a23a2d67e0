//! `list`, `call`, `tell` and `subscribe` against a real node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::{
    ClusterTransport, Config, DevCa, Feed, GossipTopic, HandlerId, Method, Topic, Upload,
};
use futures_util::{StreamExt, stream};
use kit::Folder;
use serde_bytes::ByteBuf;

#[cfg(target_os = "linux")]
use crate::process::Running;
use crate::tool::{Ran, run};

/// A node as in the README, whose folder has only the development CA.
struct Served {
    dir: Folder,
    node: ClusterTransport,
    runtime: tokio::runtime::Runtime,
}

impl Served {
    fn new() -> Self {
        // With one thread, a task that blocks pauses the node.
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let (dir, runtime) = (Folder::new(), runtime.unwrap());
        let identity =
            DevCa::load_or_create(dir.join("certs")).unwrap().identity(&["127.0.0.1"]).unwrap();
        let config = Config::builder("demo").build().unwrap();
        let node = runtime.block_on(async { ClusterTransport::bind(config, &identity) }).unwrap();
        Self { dir, node, runtime }
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.node.address().port())
    }

    #[track_caller]
    fn run(&self, command: &str, more: &[&str]) -> Ran {
        run(&self.dir, &[&[command, &self.address()], more].concat())
    }
}

#[test]
fn call_prints_json_and_tells_errors_apart() {
    type Odd = (BTreeMap<u8, ByteBuf>, u128, f32, Option<()>, String);
    let served = Served::new();
    let node = &served.node;
    let double = |_, n: i32| async move { n.checked_mul(2).ok_or("too large".into()) };
    Method::<_, _>::new("demo/double").serve(node, double).unwrap();
    let odd = Method::<(), Odd>::new("odd").serve(node, |from, ()| async move {
        let id = from.context().get("id").ok_or("no id")?;
        Ok(([(1, vec![2, 3].into())].into(), u128::MAX, 0.1, Some(()), format!("{id}\u{9b}\n")))
    });
    odd.unwrap();
    Method::<(), ()>::new("hang").serve(node, |_, ()| std::future::pending()).unwrap();

    assert_eq!(served.run("call", &["demo/double", "21"]).expect(0).out, "42\n");
    assert_eq!(served.run("call", &["demo/double", "-4"]).expect(0).out, "-8\n");
    let expected = format!("[{{\"1\":[2,3]}},{},0.1,null,\"a=b\\u009b\\n\"]\n", u128::MAX);
    assert_eq!(served.run("call", &["odd", "-H", "id=a=b"]).expect(0).out, expected);
    let ran = served.run("call", &["demo/double", "2000000000"]).expect(3);
    assert_eq!((&*ran.out, &*ran.err), ("", "\"too large\"\n"));
    served.run("call", &["demo/double", "\"x\""]).expect(4).says(&["undecodable:"]);
    served.run("call", &["other"]).expect(4).says(&["no_handler:"]);
    served.run("call", &["hang", "-t", "3s"]).expect(1).says(&["deadline_passed:"]);
    served.run("call", &["demo/double", "Ada"]).expect(2).says(&["not valid JSON"]);
    assert!(!served.run("call", &["odd", "-H", "secret"]).expect(2).err.contains("secret"));
}

#[test]
fn values_arrive_exactly_or_are_refused() {
    let served = Served::new();
    type Numbers = (f64, u128, i128);
    Method::<Numbers, Numbers>::new("echo").serve(&served.node, async |_, all| Ok(all)).unwrap();
    let exact = format!("[0.9999999999999999,{},{}]", u128::from(u64::MAX) + 2, i128::MIN);
    assert_eq!(served.run("call", &["echo", &exact]).expect(0).out.trim_end(), exact);
    served.run("call", &["echo", "[1e999,0,0]"]).expect(2).says(&["cannot be sent exactly"]);

    let unbounded = async |_, ()| Ok((f64::NAN, f32::INFINITY, f64::NEG_INFINITY));
    Method::<(), (f64, f32, f64)>::new("unbounded").serve(&served.node, unbounded).unwrap();
    let printed = served.run("call", &["unbounded"]).expect(0).out;
    assert_eq!(printed.trim_end(), r#"["NaN","Infinity","-Infinity"]"#);
}

#[test]
fn any_float_can_be_sent() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Mixed {
        singles: Vec<f32>,
        double: f64,
    }
    let served = Served::new();
    Method::<f64, f64>::new("double").serve(&served.node, async |_, n| Ok(n)).unwrap();
    Method::<f32, f32>::new("single").serve(&served.node, async |_, n| Ok(n)).unwrap();
    Method::<Mixed, Mixed>::new("mixed").serve(&served.node, async |_, n| Ok(n)).unwrap();
    let echo = |args: &[&str]| served.run("call", args).expect(0).out.trim_end().to_owned();
    assert_eq!(echo(&["double", "-t30s", "-1e-7"]), "-1e-7");
    assert_eq!(echo(&["double", "-2.5E+3"]), "-2500.0");

    served.run("call", &["single", "0.1"]).expect(4).says(&["--f32"]);
    assert_eq!(echo(&["single", "--f32", "0.1"]), "0.1");
    let mixed = r#"{"singles":[0.1,-1e-7],"double":0.1}"#;
    assert_eq!(echo(&["mixed", mixed, "--f32=singles"]), mixed);
    served.run("call", &["mixed", mixed, "--f32=singles,typo"]).expect(2).says(&["`typo`"]);
    for inexact in ["0.123456789012", "1e39", "1e-50"] {
        served.run("call", &["single", "--f32", inexact]).expect(2).says(&["32-bit"]);
    }
}

#[test]
fn a_response_of_12_mb_is_printed() {
    let served = Served::new();
    let large = async |_, ()| Ok((vec![7; 12_000_000], Vec::new()));
    Method::<(), (Vec<u8>, Vec<u8>)>::new("large").serve(&served.node, large).unwrap();
    let output =
        crate::tool::command(&served.dir, &["call", &served.address(), "large", "-t", "2m"])
            .output()
            .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert!(output.stdout == format!("[[{}7],[]]\n", "7,".repeat(11_999_999)).as_bytes());
}

#[test]
fn each_command_has_an_address_of_its_own_and_is_not_refused() {
    let (served, systems) = (Served::new(), Arc::new(Mutex::new(Vec::new())));
    let note = Method::<(), ()>::new("note").serve_with(
        &served.node,
        systems.clone(),
        |systems, from, ()| {
            systems.lock().unwrap().push(from.address().system().to_owned());
            async { Ok(()) }
        },
    );
    note.unwrap();
    (0..2).for_each(|_| drop(served.run("call", &["note"]).expect(0)));
    let systems = systems.lock().unwrap();
    assert_ne!(systems[0], systems[1]);
    assert_eq!(served.node.refused_connections(), 0);
    served.run("call", &["note", "--cluster", "other"]).expect(4);
}

#[cfg(target_os = "linux")]
#[test]
fn a_signal_ends_a_subscription_whose_reader_stalls() {
    let served = Served::new();
    let items = async |_, ()| Ok(stream::repeat("x".repeat(1_000_000)));
    Feed::<(), String>::new("long").serve(&served.node, items).unwrap();
    let (mut reader, writer) = std::io::pipe().unwrap();
    let mut tool =
        Running::start_into(&served.dir, &["subscribe", &served.address(), "long"], writer);
    // The first item is larger than the pipe.
    std::io::Read::read_exact(&mut reader, &mut [0]).unwrap();
    tool.signal(rustix::process::Signal::TERM);
    assert!(tool.end().success());
}

#[test]
fn call_to_nobody_is_safe_to_repeat() {
    let (served, silent) = (Served::new(), std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
    let address = silent.local_addr().unwrap().to_string();
    run(&served.dir, &["call", &address, "a", "-t", "200ms"]).expect(4).says(&["not_connected:"]);
}

#[test]
fn tell_succeeds_once_handled() {
    let (served, names) = (Served::new(), Arc::new(Mutex::new(Vec::new())));
    let greet =
        Topic::<String>::new("greet").serve_with(&served.node, names.clone(), |names, _, name| {
            names.lock().unwrap().push(name.clone());
            async move { if name.is_empty() { Err("no name") } else { Ok(()) } }
        });
    greet.unwrap();
    served.run("tell", &["greet", "\"Ada\""]).expect(0);
    served.run("tell", &["greet", "\"\""]).expect(1).says(&["failed:"]);
    served.run("tell", &["greet", "7"]).expect(4).says(&["unhandled: undecodable:"]);
    served.run("tell", &["other"]).expect(4).says(&["unhandled: no_handler:"]);
    served.node.replace_incoming_interceptor(async |_| Err::<(), _>("no token"));
    served.run("tell", &["greet", "\"Bob\""]).expect(4).says(&["unhandled: refused: no token"]);
    assert_eq!(*names.lock().unwrap(), ["Ada", ""]);
}

#[test]
fn subscribe_prints_a_line_for_each_item() {
    let served = Served::new();
    let items = |_, end| async move {
        Ok(stream::iter((0..end).map(|n| if n < 3 { Ok(n) } else { Err(n) })))
    };
    Feed::<u8, u8, u8>::new("count").serve_fallible(&served.node, items).unwrap();
    assert_eq!(served.run("subscribe", &["count", "2"]).expect(0).out, "0\n1\n");
    assert_eq!(served.run("subscribe", &["count", "9", "-n", "1"]).expect(0).out, "0\n");
    let ran = served.run("subscribe", &["count", "9"]).expect(3);
    assert_eq!((&*ran.out, &*ran.err), ("0\n1\n2\n", "3\n"));
    served.run("subscribe", &["other"]).expect(4).says(&["no_handler:"]);
}

#[test]
fn subscribe_outlasts_pauses_of_the_node() {
    let served = Served::new();
    let item = async |n| {
        tokio::time::sleep(Duration::from_millis(100)).await;
        std::thread::sleep(Duration::from_millis(1500) * n);
        n
    };
    let items = move |_, ()| async move { Ok(stream::iter(0..2).then(item)) };
    Feed::<(), u32>::new("slow").serve(&served.node, items).unwrap();
    served.runtime.spawn(async { std::thread::sleep(Duration::from_millis(2500)) });
    assert_eq!(served.run("subscribe", &["slow"]).expect(0).out, "0\n1\n");
}

#[test]
fn ping_and_call_pass_a_forwarded_port() {
    let (dir, runtime) = (Folder::new(), tokio::runtime::Runtime::new().unwrap());
    let ca = DevCa::load_or_create(dir.join("certs")).unwrap();
    ca.write_to(dir.join("certs"), "operator", &["localhost"]).unwrap();
    let (_node, forwarded) = runtime.block_on(async {
        let bind = std::net::SocketAddr::from(([127, 0, 0, 1], kit::free_port()));
        let config =
            Config::builder("demo").bind(bind).advertise_host("127.0.0.9").advertise_port(9);
        let config = config.tcp(cluster_quic::options::Tcp::Fallback).build().unwrap();
        let node = ClusterTransport::bind(config, &ca.identity(&["127.0.0.9"]).unwrap()).unwrap();
        Method::<u8, u8>::new("double").serve(&node, |_, n| async move { Ok(2 * n) }).unwrap();
        // No node of another test may have the UDP port with this number.
        let listener =
            tokio::net::TcpListener::bind(("127.0.0.1", kit::free_port())).await.unwrap();
        let forwarded = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let mut far = tokio::net::TcpStream::connect(bind).await?;
                    tokio::io::copy_bidirectional(&mut near, &mut far).await
                });
            }
        });
        (node, forwarded)
    });
    run(&dir, &["ping", &forwarded, "-t", "500ms"]).expect(1).says(&["--tcp"]);
    run(&dir, &["ping", &forwarded, "--tcp", "only"])
        .expect(0)
        .says(&["reached through", "carrier TCP"]);
    for tcp in ["only", "fallback"] {
        assert_eq!(
            run(&dir, &["call", &forwarded, "double", "21", "--tcp", tcp]).expect(0).out,
            "42\n"
        );
    }
}

#[test]
fn list_shows_each_handler_and_passes_the_interceptor() {
    let served = Served::new();
    let node = &served.node;
    assert_eq!(served.run("list", &[]).expect(0).out, "");
    // A node without handlers for calls takes another path.
    Topic::<u8>::new("demo/\u{202e}\n").serve(node, async |_, _| {}).unwrap();
    let token = format!("token={}", "x".repeat(8000));
    let json = served.run("list", &["--json", "-H", &token]).expect(0).out;
    assert_eq!(json, "[{\"kind\":\"tell\",\"name\":\"demo/\\u202e\\n\"}]\n");

    Method::<(), ()>::new("demo/call").serve(node, async |_, ()| Ok(())).unwrap();
    Feed::<(), ()>::new("demo/feed").serve(node, async |_, ()| Ok(stream::empty())).unwrap();
    Upload::<(), (), ()>::new("demo/upload").serve(node, async |_, (), _| Ok(())).unwrap();
    GossipTopic::<()>::new("demo/gossip").serve(node, |_, ()| {}).unwrap();
    node.on_stream("bytes", async |_| {}).and(node.on_tell(async |_| {})).unwrap();
    node.replace_incoming_interceptor(async |request| {
        assert_eq!(request.handler(), Some(HandlerId::Call("cluster-quic/list")));
        request.context().get("token").ok_or("no token")?;
        request.proceed().await.map_err(|_| "failed")
    });
    assert_eq!(served.run("list", &[]).expect(4).err, "cluster-quic: refused: no token\n");
    let expected = [
        "call          demo/call",
        "feed          demo/feed",
        "typed_stream  demo/upload",
        "byte_stream   bytes",
        r"tell          demo/\u{202e}\n",
        "tell          (all other paths)",
        "gossip        demo/gossip",
    ];
    assert_eq!(
        Vec::from_iter(served.run("list", &["-H", "token=1"]).expect(0).out.lines()),
        expected
    );
}

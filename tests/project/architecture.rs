//! A test of the architecture itself: which file may name what.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

fn sources(dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, files);
        } else if path.extension().is_some_and(|e| e == "rs") {
            files.push(path);
        }
    }
}

/// Name and code of the files of the library and the CLI, without comments and tests.
static ALL_CODE: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    sources(&root, &mut files);
    files.sort();
    files
        .iter()
        .filter(|path| !path.ends_with("tests.rs"))
        .filter(|path| !path.components().any(|part| part.as_os_str() == "tests"))
        .map(|path| {
            let text = std::fs::read_to_string(path)
                .unwrap()
                .replace("pub(crate) mod tests {", "mod tests {");
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
            let name = path.strip_prefix(&root).unwrap().to_string_lossy().replace('\\', "/");
            (name, lines.collect::<Vec<_>>().join("\n"))
        })
        .collect()
});

/// The same without the CLI, which only uses the library.
static CODE: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
    ALL_CODE.iter().filter(|(file, _)| !file.starts_with("bin/")).cloned().collect()
});

/// The files whose code contains `needle`.
fn naming(needle: &str) -> Vec<String> {
    CODE.iter().filter(|(_, code)| code.contains(needle)).map(|(name, _)| name.clone()).collect()
}

#[test]
fn only_the_codec_knows_bincode() {
    assert_eq!(naming("bincode::"), ["wire/codec.rs"], "not even the rest of codec/");
}

#[test]
fn only_the_quic_backend_and_its_certificates_know_quinn() {
    let modules =
        ["backend/quic.rs", "backend/quic/", "identity/failure/reading.rs", "simulation/"];
    let naming = naming("quinn");
    assert!(
        naming.iter().all(|file| modules.iter().any(|module| file.starts_with(module))),
        "{naming:?}"
    );
}

/// `SystemTime::from` panics on Windows for a date before 1601.
#[test]
fn the_library_converts_the_dates_of_certificates_in_one_place() {
    assert_eq!(naming("to_datetime"), [""; 0]);
}

#[test]
fn only_the_adapter_knows_atomr() {
    // The format of frames exempts atomr's PDU from the checksum. It has that type's name as text, and needs no crate for it.
    let knows = |code: &str| {
        code.replace("\"atomr_cluster::\"", "").replace("is_atomr_pdu", "").contains("atomr_")
    };
    let outside = CODE.iter().filter(|(file, _)| !file.starts_with("adapters/atomr"));
    let naming = Vec::from_iter(outside.filter(|(_, code)| knows(code)).map(|(file, _)| file));
    assert!(naming.is_empty(), "{naming:?}");
}

#[test]
fn only_its_adapter_knows_foca() {
    let naming = naming("foca::");
    assert!(naming.iter().all(|file| file.starts_with("adapters/foca")), "{naming:?}");
}

#[test]
fn only_its_adapter_knows_chitchat() {
    assert_eq!(naming("chitchat::"), ["adapters/chitchat.rs"]);
}

#[test]
fn only_its_adapter_knows_openraft() {
    let naming = naming("openraft::");
    assert!(naming.iter().all(|file| file.starts_with("adapters/openraft")), "{naming:?}");
}

#[test]
fn tasks_are_spawned_where_a_peer_is_driven() {
    let modules = [
        "adapters/atomr",
        "adapters/foca.rs",
        "typed/group.rs",
        "typed/group/quorum.rs",
        "adapters/tonic/response.rs",
        "backend/quic/dial.rs",
        "backend/quic/flow/",
        "backend/quic/link.rs",
        "backend/quic/over_tcp.rs",
        "backend/quic/resolver.rs",
        "backend/quic/tasks.rs",
        "backend/quic/tcp",
        "backend/quic/timestamps.rs",
        "messaging/rpc/stream/opening.rs",
        "messaging/rpc/stream/owner.rs",
        "messaging/rpc/call/",
        "peer/deadlock.rs",
        "connection/driver",
        "peer/pipeline/intercept.rs",
        "messaging/tell/threads.rs",
        "connection/accept.rs",
        "connection/link_tasks",
        "messaging/rpc/stream/server.rs",
        "peer/watchdog.rs",
        "node_state/dispatch.rs",
        "messaging/tell/read.rs",
        "util/standby.rs",
        "util/tasks.rs",
        "util/yielding.rs",
        "transport",
        "messaging/rpc/stream.rs",
        "messaging/rpc/feed/",
        "messaging/rpc/subscriber.rs",
        "messaging/rpc/typed_stream/frames.rs",
        "messaging/rpc/typed_stream/writer.rs",
    ];
    let mut unlisted = ["spawn(", "spawn_on(", "spawn_local"].map(naming).concat();
    unlisted.retain(|file| !modules.iter().any(|module| file.starts_with(module)));
    assert_eq!(unlisted, [""; 0]);
}

/// The others, of tokio's and of the standard library's, panic when the system refuses a thread.
#[test]
fn threads_are_started_where_a_refusal_is_an_error() {
    assert_eq!(naming("thread::Builder"), ["util/tasks.rs"]);
    assert_eq!(naming("thread::spawn("), [""; 0]);
    assert_eq!(naming("spawn_blocking("), [""; 0]);
}

#[test]
fn no_lock_can_be_poisoned() {
    assert_eq!(naming("PoisonError"), [""; 0]);
    assert_eq!(naming("lock().unwrap()"), [""; 0]);
}

/// Otherwise tokio picks a ready branch at random, and a seed does not repeat a simulation.
#[test]
fn selects_are_biased() {
    // Real sockets, and engines with random numbers of their own.
    let exempt = [
        "backend/quic/socket/",
        "backend/quic/tcp",
        "adapters/atomr",
        "adapters/chitchat",
        "adapters/openraft",
    ];
    for (file, code) in CODE.iter().filter(|(file, _)| !exempt.iter().any(|e| file.starts_with(e)))
    {
        let code = code.replace("cfg_select!", "");
        let mut bodies = code.split("select! {").skip(1);
        assert!(bodies.all(|body| body.trim_start().starts_with("biased;")), "{file}");
    }
}

#[test]
fn the_pure_modules_know_no_clock_and_no_runtime() {
    let pure = [
        "adapters/atomr/cluster/listing.rs",
        "adapters/atomr/cluster/protocol.rs",
        "adapters/atomr/cluster/protocol/acceptor.rs",
        "adapters/atomr/cluster/protocol/consensus.rs",
        "adapters/atomr/cluster/protocol/contact.rs",
        "adapters/atomr/cluster/protocol/founding.rs",
        "adapters/atomr/cluster/protocol/heartbeats.rs",
        "adapters/atomr/cluster/protocol/lease.rs",
        "adapters/atomr/cluster/protocol/leaving.rs",
        "adapters/atomr/cluster/protocol/message.rs",
        "adapters/atomr/cluster/protocol/planning.rs",
        "adapters/atomr/cluster/protocol/quorum.rs",
        "adapters/atomr/cluster/protocol/view.rs",
        "wire/address.rs",
        "typed/balancer.rs",
        "typed/group/rendezvous.rs",
        "typed/retry.rs",
        "wire/lane.rs",
        "backend/congestion.rs",
        "backend/congestion/cap.rs",
        "backend/congestion/caution.rs",
        "backend/congestion/competition.rs",
        "backend/congestion/growth.rs",
        "backend/congestion/standstill.rs",
        "backend/quic/large/judge.rs",
        "backend/quic/large/policy.rs",
        "connection/association/succession.rs",
        "backend/congestion/decrease.rs",
        "backend/congestion/delay.rs",
        "backend/congestion/jitter.rs",
        "backend/congestion/losses.rs",
        "backend/congestion/measurement.rs",
        "backend/congestion/pacer.rs",
        "backend/congestion/probe.rs",
        "backend/congestion/rates.rs",
        "backend/congestion/reading.rs",
        "backend/congestion/sampling.rs",
        "backend/congestion/standing.rs",
        "backend/quic/flow/ledger.rs",
        "backend/quic/flow/shares.rs",
        "backend/quic/flow/tuner.rs",
        "node_state/log_limit.rs",
        "connection/association.rs",
        "connection/association/beginning.rs",
        "connection/association/ending.rs",
        "connection/association/wait.rs",
        "connection/driver/silence.rs",
        "connection/driver/stuck.rs",
        "connection/health.rs",
        "peer/outbound/deferred.rs",
        "peer/outbound/queue.rs",
        "simulation/bbr.rs",
        "simulation/pipe.rs",
        "telemetry/stats/pairs.rs",
        "transport/renewal/watcher.rs",
        "wire/call.rs",
        "wire/codec.rs",
        "wire/codec/budget.rs",
        "wire/codec/guard.rs",
        "wire/context.rs",
        "wire/control.rs",
        "wire/flow.rs",
        "wire/frame.rs",
        "wire/frame/run.rs",
        "wire/bidi.rs",
        "wire/tcp.rs",
    ];
    for file in pure {
        assert!(CODE.iter().any(|(name, _)| name == file), "{file} is not there");
    }
    for needle in ["Instant::now", ".elapsed()", "SystemTime", "tokio::"] {
        let naming = naming(needle);
        assert!(naming.iter().all(|file| !pure.contains(&&**file)), "{needle} {naming:?}");
    }
}

/// They may name tokio's type for a time, because their callers run on its clock.
#[test]
fn the_decisions_of_admission_read_no_clock() {
    let pure = [
        "rules",
        "permits/brake",
        "permits/estimates",
        "permits/queue",
        "permits/queue/load",
        "transfers/judge",
    ];
    for file in pure.map(|name| format!("admission/{name}.rs")) {
        let (_, code) = CODE.iter().find(|(name, _)| *name == file).expect(&file);
        let code = code.replace("use tokio::time::Instant;", "");
        for needle in ["Instant::now", ".elapsed()", "SystemTime", "tokio::", ".await"] {
            assert!(!code.contains(needle), "{file} has {needle}");
        }
    }
}

#[test]
fn only_admission_makes_a_call_wait() {
    for needle in [".acquire_or_report(", ".admit(tier", "Class::Request(tier)", "shed_by("] {
        let naming = naming(needle);
        assert!(naming.iter().all(|file| file.starts_with("admission/")), "{needle} {naming:?}");
    }
}

fn module_path(file: &str) -> Vec<&str> {
    file.trim_end_matches(".rs").split('/').filter(|part| !["mod", "main"].contains(part)).collect()
}

/// The paths in a file's imports, with each list in braces spread out, as from the crate's root.
fn imports(file: &str, code: &str) -> Vec<Vec<String>> {
    let module: Vec<_> = module_path(file);
    let mut found = Vec::new();
    for import in code.split("use ").skip(1).filter_map(|rest| rest.split(';').next()) {
        let (prefix, list) = import.split_once('{').unwrap_or(("", import));
        for item in list.split([',', '}']).map(str::trim).filter(|item| !item.is_empty()) {
            let path = format!("{prefix}{item}");
            let up = path.matches("super::").count();
            let from = if path.starts_with("crate::") { 0 } else { module.len() - up };
            let rest = path.split("::").filter(|part| !["crate", "super", "self"].contains(part));
            found.push(module[..from].iter().copied().chain(rest).map(String::from).collect());
        }
    }
    found
}

/// The entries of `src/` as the diagram in docs/architecture.md has them, from the bottom up.
fn layers() -> Vec<&'static str> {
    let (_, diagram) = include_str!("../../docs/architecture.md").split_once("```text\n").unwrap();
    let (diagram, _) = diagram.split_once("```").unwrap();
    diagram.lines().rev().map(|line| line.split([' ', '/']).next().unwrap()).collect()
}

#[test]
fn the_diagram_has_every_module_at_the_top() {
    let entries = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").read_dir().unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert_eq!(BTreeSet::from_iter(names), layers().into_iter().map(String::from).collect());
}

#[test]
fn no_module_imports_a_higher_layer() {
    let layers = layers();
    // Any other name at the root is a re-export, which could hide a higher layer.
    let layer = |module: &str| {
        layers
            .iter()
            .position(|entry| entry.trim_end_matches(".rs") == module)
            .unwrap_or(usize::MAX)
    };
    for (file, code) in CODE.iter() {
        let own = layer(module_path(file)[0]);
        let inline = code
            .split("crate::")
            .skip(1)
            .filter_map(|rest| rest.split(|c: char| c != '_' && !c.is_alphanumeric()).next());
        for other in imports(file, code).iter().map(|path| &*path[0]).chain(inline) {
            assert!(layer(other) <= own, "{file} uses {other}");
        }
    }
}

/// A path in the code, or that of a module from `src/`.
type Segments = Vec<&'static str>;

/// The words of some code, each `::`, and each other sign.
fn tokens(code: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = code.trim_start();
    while let Some(first) = rest.chars().next() {
        let word = rest.find(|c: char| c != '_' && !c.is_alphanumeric()).unwrap_or(rest.len());
        let len = if rest.starts_with("::") { 2 } else { word.max(first.len_utf8()) };
        tokens.push(&rest[..len]);
        rest = rest[len..].trim_start();
    }
    tokens
}

/// Takes one path from `tokens`, and spreads out its braces. Each result has the name that `use` would give it.
fn take_paths(tokens: &mut &[&'static str], mut path: Segments) -> Vec<(&'static str, Segments)> {
    let mut found = Vec::new();
    match **tokens {
        ["{", ..] => {
            while let ["{" | ",", next, ..] = **tokens {
                *tokens = &tokens[1..];
                if next != "}" {
                    found.extend(take_paths(tokens, path.clone()));
                }
            }
            *tokens = &tokens[1..];
        }
        [segment, "::", ..] => {
            *tokens = &tokens[2..];
            path.push(segment);
            found = take_paths(tokens, path);
        }
        [last, "as", name, ..] => {
            *tokens = &tokens[3..];
            path.push(last);
            found.push((name, path));
        }
        [last, ..] => {
            *tokens = &tokens[1..];
            if last != "self" {
                path.push(last);
            }
            found.push((path[path.len() - 1], path));
        }
        [] => {}
    }
    found
}

struct Module {
    file: &'static str,
    /// All paths in its code, whether imported or inline.
    paths: Vec<Segments>,
    imports: BTreeMap<&'static str, Segments>,
}

impl Module {
    fn new(file: &'static str, code: &'static str) -> Self {
        let mut module = Self { file, paths: Vec::new(), imports: BTreeMap::new() };
        let tokens = tokens(code);
        let mut rest = &tokens[..];
        while let [first, second, ..] = *rest {
            if first == "use" {
                rest = &rest[1..];
                for (name, path) in take_paths(&mut rest, Vec::new()) {
                    module.paths.push(path.clone());
                    module.imports.insert(name, path);
                }
            } else if second == "::" && first.starts_with(char::is_alphabetic) {
                let inline = take_paths(&mut rest, Vec::new());
                module.paths.extend(inline.into_iter().map(|(_, path)| path));
            } else {
                rest = &rest[1..];
            }
        }
        module
    }
}

static MODULES: LazyLock<BTreeMap<Segments, Module>> = LazyLock::new(|| {
    ALL_CODE.iter().map(|(file, code)| (module_path(file), Module::new(file, code))).collect()
});

/// Follows `path` from the module `at` to the first module that does not contain `own`, also through the imports of those that do.
fn first_outside(own: &Segments, mut at: Segments, path: &Segments) -> Option<Segments> {
    for &segment in path {
        match segment {
            "crate" => at.truncate(if own[0] == "bin" { 2 } else { 0 }),
            "super" => _ = at.pop(),
            "self" => {}
            name => {
                let child = [&at[..], &[name]].concat();
                if own.starts_with(&child) {
                    at = child;
                } else if MODULES.contains_key(&child) {
                    return Some(child);
                } else {
                    let import = MODULES.get(&at)?.imports.get(name)?;
                    // It names another crate if it begins with its own name.
                    return if import[0] == name { None } else { first_outside(own, at, import) };
                }
            }
        }
    }
    None
}

/// For each module, the modules beside it that it or its children use, each with a file that does.
fn dependencies() -> BTreeMap<Segments, BTreeMap<Segments, &'static str>> {
    let mut all = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (own, module) in MODULES.iter() {
        for path in &module.paths {
            if let Some(other) = first_outside(own, own.clone(), path)
                && let Some(user) = own.get(..other.len())
            {
                all.entry(user.to_vec()).or_default().entry(other).or_insert(module.file);
            }
        }
    }
    all
}

/// A module's children are parts of it, so only modules side by side can form a circle.
#[test]
fn no_folder_has_an_import_circle() {
    let known: [&[&str]; _] = [
        // An exposed actor owns its mailbox, and the token of each message in there keeps that actor.
        &["adapters/atomr/actors/exposure.rs", "adapters/atomr/actors/mailbox.rs"],
        // A peer knows its node's detector, and each wait in the detector keeps its peer.
        &["peer/deadlock.rs", "peer/shared.rs"],
    ];
    let dependencies = dependencies();
    let reached_from = |start: &Segments| {
        let (mut reached, mut next) = (BTreeSet::new(), vec![start.clone()]);
        while let Some(module) = next.pop() {
            let used = dependencies.get(&module).into_iter().flat_map(BTreeMap::keys);
            next.extend(used.filter(|other| reached.insert(*other)).cloned());
        }
        reached
    };
    let mut circles = BTreeSet::new();
    let mut ties = String::new();
    for (module, used) in &dependencies {
        let mut circle = reached_from(module);
        circle.retain(|other| reached_from(other).contains(module));
        let files = Vec::from_iter(circle.iter().map(|module| MODULES[*module].file));
        if !known.contains(&&*files) {
            for (other, file) in used.iter().filter(|(other, _)| circle.contains(other)) {
                ties += &format!("\n{file} uses {}", MODULES[other].file);
            }
        }
        circles.insert(files);
    }
    assert!(ties.is_empty(), "these imports form a circle:{ties}");
    for files in known {
        assert!(circles.contains(files), "{files:?} are no circle any more");
    }
}

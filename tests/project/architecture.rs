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
fn no_layer_below_the_cluster_asks_for_its_feature() {
    let layers = layers();
    let below = &layers[..layers.iter().position(|layer| *layer == "cluster").unwrap()];
    let mut naming = naming("feature = \"atomr\"");
    // Without that condition, such a file cannot use atomr's crates either: the build without the feature would fail.
    naming.retain(|file| below.contains(&module_path(file)[0]));
    assert_eq!(naming, [""; 0]);
}

#[test]
fn the_cluster_uses_only_these_parts_of_the_layers_below() {
    let allowed = [
        "config::seeded::Machines",
        "error",
        "messaging::gossip::membership",
        "messaging::mailbox",
        "messaging::sink",
        "messaging::tell::dead_letters::DeadLetter",
        "messaging::tell::routes::STARTING",
        "node_state::NodeState",
        "node_state::actor_tasks::ActorTask",
        "node_state::memory",
        "payload",
        "peer::Peer",
        "telemetry",
        "transport",
        "typed",
        "util",
        "wire",
    ];
    for module in MODULES.values().filter(|module| module.file.starts_with("cluster/")) {
        for path in module.paths.iter().filter(|path| path[0] == "crate" && path[1] != "cluster") {
            let path = path[1..].join("::");
            let is_in = |part: &&str| path == *part || path.starts_with(&format!("{part}::"));
            assert!(allowed.iter().any(is_in), "{} uses {path}", module.file);
        }
    }
    // These lead to a peer's internals without an import.
    for needle in ["peer.core", "peer()?.core", ".status()", ".registry()", ".handlers()"] {
        let naming = naming(needle);
        assert!(!naming.iter().any(|file| file.starts_with("cluster/")), "{needle} {naming:?}");
    }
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
        "cluster/entities/claims.rs",
        "cluster/entities/placement.rs",
        "cluster/membership/listing.rs",
        "cluster/membership/protocol.rs",
        "cluster/membership/protocol/acceptor.rs",
        "cluster/membership/protocol/consensus.rs",
        "cluster/membership/protocol/contact.rs",
        "cluster/membership/protocol/founding.rs",
        "cluster/membership/protocol/heartbeats.rs",
        "cluster/membership/protocol/lease.rs",
        "cluster/membership/protocol/leaving.rs",
        "cluster/membership/protocol/memory.rs",
        "cluster/membership/protocol/message.rs",
        "cluster/membership/protocol/planning.rs",
        "cluster/membership/protocol/quorum.rs",
        "cluster/membership/protocol/split_brain.rs",
        "cluster/membership/protocol/view.rs",
        "wire/address.rs",
        "typed/balancer.rs",
        "typed/group/rendezvous.rs",
        "typed/retry.rs",
        "wire/lane.rs",
        "wire/mailbox.rs",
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

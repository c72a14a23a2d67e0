//! Cargo accepts each command of the manual and of the comments as it is written. Nothing is compiled.
//!
//! CI's own commands pass `--all-features`, so they would not notice that a single feature is broken.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The changelog describes past releases, and the tutorial's commands run in the reader's own package.
const EXEMPT: [&str; 2] = ["CHANGELOG.md", "docs/tutorial.md"];

/// Subcommands that are separate programs, which may not be installed.
const PLUGINS: [&str; 4] = ["audit", "deny", "fmt", "fuzz"];

/// The arguments of each command, and a file that has it.
type Commands = BTreeMap<String, PathBuf>;

#[test]
#[cfg_attr(not(feature = "cli"), ignore = "downloads the dependencies of all features")]
fn cargo_accepts_every_documented_command() {
    let mut commands = Commands::new();
    for file in documents() {
        for command in commands_in(&markdown_of(&file)) {
            commands.insert(command, file.clone());
        }
    }
    assert!(commands.len() > 30, "{commands:#?}");
    assert_accepted(&commands);
}

#[test]
#[cfg_attr(not(feature = "cli"), ignore = "downloads the dependencies of all features")]
fn cargo_accepts_every_example_with_the_features_that_the_index_gives() {
    let index = read("docs/README.md");
    let (_, text) = index.split_once("`cargo run --example NAME`").expect("the command");
    let (paragraph, _) = text.split_once("\n\n").expect("its end");
    // Each `--features` is followed by the examples that need it.
    let mut options = BTreeMap::new();
    let mut option = "";
    for span in paragraph.split('`').skip(1).step_by(2) {
        if span.starts_with("--") {
            option = span;
        } else {
            options.insert(span, option);
        }
    }

    let mut commands = Commands::new();
    for entry in read("examples/Cargo.toml").split("[[example]]\nname = \"").skip(1) {
        let (name, _) = entry.split_once('"').unwrap();
        let option = options.remove(name).unwrap_or_default();
        commands.insert(format!("run --example {name} {option}"), "docs/README.md".into());
    }
    assert!(options.is_empty(), "no such examples: {options:?}");
    assert!(commands.len() >= 12, "{commands:#?}");
    assert_accepted(&commands);
}

/// Cargo refuses a feature if any default member has an optional dependency of that name, but no such feature.
#[test]
#[cfg_attr(not(feature = "cli"), ignore = "downloads the dependencies of all features")]
fn cargo_accepts_every_feature_of_the_library() {
    let manifest = read("Cargo.toml");
    let (_, table) = manifest.split_once("[features]\n").expect("the features");
    let (table, _) = table.split_once("\n\n").expect("their end");
    let features: Vec<_> =
        table.lines().filter_map(|line| Some(line.split_once(" = [")?.0)).collect();
    assert!(features.len() > 10, "{features:?}");
    let command = format!("build --features {}", features.join(","));
    assert_accepted(&Commands::from([(command, "Cargo.toml".into())]));
}

fn read(file: impl AsRef<Path>) -> String {
    std::fs::read_to_string(Path::new(ROOT).join(file)).unwrap()
}

/// All pages and Rust files, relative to the root.
fn documents() -> Vec<PathBuf> {
    let mut pending: Vec<_> = ["benches", "certs", "docs", "examples", "src", "tests"]
        .map(|folder| Path::new(ROOT).join(folder))
        .into();
    let at_root = Path::new(ROOT).read_dir().unwrap().map(|entry| entry.unwrap().path());
    pending.extend(at_root.filter(|path| path.is_file()));

    let mut files = Vec::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|e| e == "md" || e == "rs") {
            files.push(path.strip_prefix(ROOT).unwrap().to_owned());
        }
    }
    files.retain(|file| !EXEMPT.iter().any(|exempt| file == Path::new(exempt)));
    files
}

/// A page's text, or the comments of a Rust file.
fn markdown_of(file: &Path) -> String {
    let text = read(file);
    if file.extension().is_some_and(|e| e == "md") {
        return text;
    }
    let comments = text.lines().filter_map(|line| line.trim_start().strip_prefix("//"));
    let lines: Vec<_> = comments.map(|line| line.trim_start_matches(['/', '!']).trim()).collect();
    lines.join("\n")
}

/// Cargo's arguments in each command, whether it is a line of a code block or inline code.
fn commands_in(markdown: &str) -> Vec<String> {
    let mut code = Vec::new();
    for (index, part) in markdown.split("```").enumerate() {
        if index % 2 == 1 {
            // Two spaces or a `#` start a remark.
            let lines = part.lines().filter_map(|line| line.split("  ").next()?.split('#').next());
            code.extend(lines.map(String::from));
        } else {
            code.extend(part.split("\n\n").flat_map(inline_code));
        }
    }
    code.iter().filter_map(|code| cargo_arguments(code)).collect()
}

fn inline_code(paragraph: &str) -> Vec<String> {
    // A table's header may start a command, which the last cell of each row completes.
    let mut rows = paragraph.lines().filter_map(|row| row.strip_suffix("` |")?.rsplit('`').next());
    if let Some(start) = rows.next().filter(|header| header.ends_with(" --test")) {
        return rows.map(|end| format!("{start} {end}")).collect();
    }
    paragraph.split('`').skip(1).step_by(2).map(String::from).collect()
}

/// Leaves out the environment variables before the command, and the program's own arguments after `--`.
fn cargo_arguments(code: &str) -> Option<String> {
    let mut words = code.split_whitespace().skip_while(|word| word.contains('='));
    if words.next()? != "cargo" {
        return None;
    }
    let mut arguments: Vec<_> = words.take_while(|word| *word != "--").collect();
    // Many commands differ only in their filter for test names, which cargo just passes on.
    if let [.., "--test", _, filter] | [.., "--lib", filter] = arguments[..]
        && !filter.starts_with('-')
    {
        arguments.pop();
    }
    let is_checked = !PLUGINS.contains(arguments.first()?) && !arguments.contains(&"NAME");
    is_checked.then(|| arguments.join(" "))
}

fn assert_accepted(commands: &Commands) {
    let mut refused = String::new();
    for (arguments, file) in commands {
        if let Some(error) = refusal(arguments) {
            refused += &format!("{}: cargo {arguments}\n{error}\n", file.display());
        }
    }
    assert!(refused.is_empty(), "{refused}");
}

/// Cargo's error, if it would not start with these arguments. The command itself is not executed.
fn refusal(arguments: &str) -> Option<String> {
    // These two have no `--unit-graph`, but select packages, targets and features in the same way.
    let arguments = arguments.replace("install --path .", "build -p cluster-quic");
    let arguments = arguments.replace("clippy", "check");
    let words: Vec<_> = arguments.split_whitespace().filter(|word| *word != "--open").collect();

    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(ROOT).env("RUST_BACKTRACE", "0").arg(words[0]);
    if ["bench", "build", "check", "doc", "run", "test"].contains(&words[0]) {
        // Prints what it would compile, and exits.
        cargo.env("RUSTC_BOOTSTRAP", "1").args(["--locked", "-Zunstable-options", "--unit-graph"]);
        cargo.args(&words[1..]);
    } else {
        // Only parses the arguments.
        cargo.args(&words[1..]).arg("--help");
    }
    // The exit code is no use: `run` panics after it has printed the graph, because it has no program to start.
    let output = cargo.output().unwrap();
    output.stdout.is_empty().then(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

//! The command-line tool for people who run clusters over this library (feature `cli`). It makes certificates,
//! pings and calls nodes, operates a cluster, sends load, and runs a node.
//!
//! This file reads the command line, runs the command, and turns its result into an exit code. Commands write to
//! standard output with `writeln!`, because `println!` panics if the output is closed.

mod call;
mod certificate;
mod certs;
mod failure;
mod figures;
mod identity;
mod load;
mod node;
mod operate;
mod ping;
mod probes;
mod proxy;
mod report;
mod secret;
mod stop;
mod target;
mod visitor;
mod words;

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;

use failure::Failure;
use report::{WIDTH, wrap};

#[derive(Parser)]
#[command(
    name = "cluster-quic",
    version,
    about = "Set up, diagnose and load-test cluster-quic nodes",
    long_about = None,
    max_term_width = 80,
    after_help = AFTER_HELP,
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create and check certificates
    Certs(certs::Certs),
    /// Create a cluster secret, which nodes can use in place of certificates
    Secret(secret::Secret),
    /// Diagnose the connection to a node, step by step
    Ping(ping::Ping),
    /// Show which methods, topics and streams a node serves
    List(call::List),
    /// Call a method with JSON, and print its response
    Call(call::Request),
    /// Send JSON to a topic, and wait until it is handled
    Tell(call::Request),
    /// Subscribe to a feed, and print its items
    Subscribe(call::Subscribe),
    /// List the members of a node's atomr cluster
    Members(operate::Operation),
    /// Count the entities on each member, or find the owner of one
    Entities(operate::Entities),
    /// Exit with 0 if a node is a member that is up, for a readiness probe
    Ready(operate::Operation),
    /// Remove a member from its cluster, through another member
    Down(operate::Down),
    /// Make a waiting node found a cluster; only if no earlier member still runs
    Found(operate::Operation),
    /// Forward plain gRPC from a local port to a node, for tools such as grpcurl
    Proxy(proxy::Proxy),
    /// Run a cluster node and watch it: members, peers, lanes, gossip latency
    Node(node::NodeArgs),
    /// Send tells to a node, and measure throughput and gossip latency
    Load(load::LoadArgs),
    /// Print a completion script for a shell
    #[command(after_help = COMPLETIONS_HELP)]
    Completions {
        /// The shell
        shell: Shell,
    },
}

const AFTER_HELP: &str = "\
Examples:
  cluster-quic certs init
  cluster-quic certs issue localhost 127.0.0.1
  cluster-quic node
  cluster-quic ping akka.quic://cluster@127.0.0.1:4400

Exit codes: 0 success, 1 failure, 2 usage.";

const COMPLETIONS_HELP: &str = "\
Examples:
  cluster-quic completions fish > ~/.config/fish/completions/cluster-quic.fish
  source <(cluster-quic completions bash)

Exit codes: 0 printed, 2 usage.";

fn main() -> ExitCode {
    // Before clap, whose errors quote the arguments.
    if let Some((position, arg)) =
        std::env::args_os().enumerate().find(|(_, arg)| identity::may_hold_key(arg))
    {
        let is_secret = cluster_quic::cli_support::holds_secret(arg.as_encoded_bytes());
        let what = if is_secret {
            "a cluster secret, which other users can see there"
        } else {
            "PEM or key text"
        };
        say(&format!("argument {position} is {what}: pass the path of a file instead"));
        return ExitCode::from(2);
    }
    let result = match Cli::parse_from(std::env::args_os().map(call::protect_number)).command {
        Command::Certs(certs) => certs::run(&certs),
        Command::Secret(secret) => secret::run(&secret),
        Command::Ping(ping) => ping::run(ping),
        Command::List(args) => call::list(args),
        Command::Call(request) => call::call(request),
        Command::Tell(request) => call::tell(request),
        Command::Subscribe(args) => call::subscribe(args),
        Command::Members(args) => operate::members(args),
        Command::Entities(args) => operate::entities(args),
        Command::Ready(args) => operate::ready(args),
        Command::Down(args) => operate::down(args),
        Command::Found(args) => operate::found(args),
        Command::Proxy(args) => proxy::run(args),
        Command::Node(args) => node::run(args),
        Command::Load(args) => load::run(args),
        Command::Completions { shell } => completions(shell),
    };
    match result {
        Ok(()) | Err(Failure::ClosedPipe) => ExitCode::SUCCESS,
        Err(Failure::Told) => ExitCode::FAILURE,
        Err(Failure::Wrong(text)) => {
            say(&text);
            ExitCode::FAILURE
        }
        Err(Failure::Code(code, text)) => {
            // On one line, for scripts.
            if !text.is_empty() {
                let _ = writeln!(std::io::stderr(), "cluster-quic: {text}");
            }
            ExitCode::from(code)
        }
        Err(Failure::Usage(text)) => {
            say(&text);
            ExitCode::from(2)
        }
    }
}

/// Runs a command on a new runtime.
fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Runtime::new().map_err(Failure::wrong)?;
    let result = runtime.block_on(command);
    // Limit the wait, because a host name lookup blocks its thread and cannot be cancelled.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}

/// Prints one message to standard error. Ignores errors, because standard error may be closed too.
fn say(text: &str) {
    let text = wrap(&format!("cluster-quic: {text}"), WIDTH - 2).join("\n  ");
    let _ = writeln!(std::io::stderr(), "{text}");
}

fn completions(shell: Shell) -> Result<(), Failure> {
    // Generate into memory, because clap_complete panics if standard output is closed.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "cluster-quic", &mut script);
    let mut script = String::from_utf8_lossy_owned(script);
    if shell == Shell::Bash {
        // clap_complete writes the hyphen of `cluster-quic` in two ways. Without this correction bash would
        // complete nothing after a subcommand (clap's issue 6421).
        script = script.replace("cluster__subcmd__quic", "cluster__quic");
    }
    Ok(std::io::stdout().write_all(script.as_bytes())?)
}

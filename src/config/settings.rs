//! [`Settings`]: a node's configuration from a file or the environment.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::config::builder::BLANK_ALLOW_LIST;
use crate::config::{Config, ConfigBuilder, Congestion, OnExpiry, Runtime, Tcp, values};
use crate::identity::files::IdentityFiles;
use crate::identity::{ClusterSecret, IdentityError, Naming};
use crate::util::text::holds_secret;

const MISPLACED_SECRET: &str = "a cluster secret belongs under the key `secret`";

/// Declares each setting with the function that reads its text, and with its builder method if it has a plain one.
macro_rules! settings {
    ($($name:ident: $type:ty = $read:expr,)* ; $($(#[$doc:meta])* $other:ident: $other_type:ty = $read_other:expr,)*) => {
        /// A node's settings, which you can deserialize from any serde source, such as `toml`, `figment` or `config`.
        ///
        /// Every key is optional, and an unknown key is an error. Write durations as `10s` or `1m30s`, and sizes as `4MiB`. A
        /// list may also be one comma-separated string.
        ///
        /// * The keys are the methods of `ConfigBuilder` except `authorize`, `crypto_provider`, `defer_serving`,
        ///   `wall_clock`, `key_log`, `qlog` and `qlog_limits`.
        /// * In place of `identity`, `secret_file` gives [the cluster secret](crate::ClusterSecret).
        /// * There are three more keys: `system` is the system name, `threads` chooses a dedicated runtime with that many threads, and
        ///   `seeds` is a list for you to pass to your membership adapter.
        /// * `runtime` is `current` or `isolated`.
        /// * `naming` is `host`, `spiffe` or `shared:NAME`.
        /// * `idle_release` is turned off by `never` or null. For any other key, null means the default.
        ///
        /// ```
        /// let text = r#"{ "bind": ":4400", "advertise_host": "a.internal", "retention": "1m30s", "total_memory": "1GiB" }"#;
        /// let settings: cluster_quic::Settings = serde_json::from_str(text)?;
        /// let config = settings.builder("demo").build()?;
        /// # Ok::<(), Box<dyn std::error::Error>>(())
        /// ```
        #[derive(Debug, Clone, Default)]
        #[non_exhaustive]
        pub struct Settings {
            $(#[doc = concat!("See [`ConfigBuilder::", stringify!($name), "`].")]
            pub $name: Option<$type>,)*
            $($(#[$doc])* pub $other: Option<$other_type>,)*
            /// The paths of the identity's files, under the keys `cert`, `key` and `ca`.
            pub identity: Option<IdentityFiles>,
            warnings: Vec<String>,
        }

        #[derive(Deserialize)]
        #[serde(deny_unknown_fields, rename = "Settings")]
        struct Texts {
            $(#[serde(default)] $name: Value,)*
            $(#[serde(default)] $other: Value,)*
            identity: Option<IdentityFiles>,
        }

        impl<'de> Deserialize<'de> for Settings {
            fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
                let texts = Texts::deserialize(source).map_err(|error| {
                    if holds_secret(error.to_string().as_bytes()) {
                        return de::Error::custom(MISPLACED_SECRET);
                    }
                    match values::lookalike(&error.to_string()) {
                        Some(cause) => de::Error::custom(format_args!("{cause}; {error}")),
                        None => error,
                    }
                })?;
                let mut warnings = Vec::new();
                Self {
                    $($name: read(stringify!($name), texts.$name, $read, &mut warnings)?,)*
                    $($other: read(stringify!($other), texts.$other, $read_other, &mut warnings)?,)*
                    identity: texts.identity,
                    warnings,
                }
                .checked()
            }
        }

        impl Settings {
            fn apply(&self, mut builder: ConfigBuilder) -> ConfigBuilder {
                $(if let Some(value) = self.$name.clone() {
                    builder = builder.$name(value);
                })*
                builder
            }
        }
    };
}

settings! {
    bind: SocketAddr = values::listen,
    advertise_host: String = text,
    advertise_port: u16 = number,
    cluster: String = text,
    incarnation: u64 = number,
    naming: Naming = naming,
    allow: Vec<String> = list,
    runtime: Runtime = runtime,
    congestion: Congestion = congestion,
    tcp: Tcp = tcp,
    tell_lanes: u8 = number,
    stream_window: u64 = size,
    total_memory: u64 = size,
    lane_budget: usize = size,
    peer_budget: usize = size,
    node_budget: usize = size,
    gossip_budget: usize = size,
    large_budget: usize = size,
    max_calls: u32 = number,
    max_streams: u32 = number,
    max_peers: usize = number,
    retention: Duration = values::duration,
    dial_timeout: Duration = values::duration,
    idle_timeout: Duration = values::duration,
    keep_alive: Duration = values::duration,
    idle_release: Option<Duration> = duration_or_never,
    backoff_min: Duration = values::duration,
    backoff_max: Duration = values::duration,
    max_udp_payload: u16 = size,
    large_packets: bool = switch,
    socket_buffer: usize = size,
    lane_stuck_after: Duration = values::duration,
    expiry_warning: Duration = values::long_duration,
    on_expiry: OnExpiry = on_expiry,
    ;
    /// The system name. It overrides the name that the program passes to [`builder`](Self::builder).
    system: String = text,
    /// Selects [`Runtime::Dedicated`] with this number of threads.
    threads: usize = number,
    /// Seed addresses, for you to pass to [`ClusterTransport::seeds`](crate::ClusterTransport::seeds) or a membership adapter.
    seeds: Vec<String> = list,
    /// One or more cluster secrets, in place of `identity`. [`load_secret`](Self::load_secret) returns them.
    ///
    /// Prefer `secret_file` in a settings file. If the file has a mistake, your parser's error may quote all of it.
    secret: ClusterSecret = secret,
    /// The path of a file with such secrets, which [`load_secret`](Self::load_secret) reads.
    secret_file: PathBuf = path,
}

impl Settings {
    /// Returns a builder with these settings, which the program can still change. `system` is the system name, unless the
    /// settings contain one.
    ///
    /// The builder's `build` checks the ranges, and [warns](Config::warnings) about values that may not mean what you intended.
    pub fn builder(&self, system: &str) -> ConfigBuilder {
        let builder = self.apply(Config::builder(self.system.as_deref().unwrap_or(system)));
        let builder = builder.warn(&self.warnings);
        match self.threads {
            Some(threads) => builder.runtime(Runtime::Dedicated { threads }),
            None => builder,
        }
    }

    fn checked<E: de::Error>(self) -> Result<Self, E> {
        if [self.identity.is_some(), self.secret.is_some(), self.secret_file.is_some()]
            .iter()
            .filter(|is_set| **is_set)
            .count()
            > 1
        {
            return Err(E::custom(
                "`identity`, `secret` and `secret_file` each choose the node's identity: set only one",
            ));
        }
        match self.runtime.zip(self.threads) {
            Some(_) => {
                Err(E::custom("`runtime` and `threads` both choose the runtime: set only one"))
            }
            None => Ok(self),
        }
    }
}

fn read<T, E: de::Error>(
    key: &str,
    value: Value,
    parse: impl Fn(&str) -> Result<T, String>,
    warnings: &mut Vec<String>,
) -> Result<Option<T>, E> {
    let text = match (key, value) {
        ("idle_release", Value::Null) => "never".into(),
        // YAML 1.1 reads `off` so.
        ("tcp", Value::Given(Text { text, form: Form::Boolean })) if text == "false" => {
            "off".into()
        }
        ("allow", Value::Null) => {
            warnings.push(BLANK_ALLOW_LIST.into());
            return Ok(None);
        }
        (_, Value::Absent | Value::Null) => return Ok(None),
        // Nodes that run with such a file go by this name, so it cannot change.
        ("cluster" | "system", Value::Given(Text { text, form: Form::Fraction })) => {
            warnings.push(format!(
                "`{key}` is read as the number {text}, which may not be how it is written: put it in quotes"
            ));
            text
        }
        (_, Value::Given(Text { text, form: Form::Boolean })) if key != "large_packets" => {
            return Err(E::custom(format_args!(
                "`{key}`: it must be text or a number, not the boolean `{text}`"
            )));
        }
        // `1.000` has become 1. With its point back, it is refused where it may mean a thousand.
        (_, Value::Given(Text { text, form: Form::Fraction }))
            if matches!(text.parse(), Ok(1..1000_u16)) =>
        {
            text + ".0"
        }
        (_, Value::Given(Text { text, .. })) => text,
    };
    if key == "secret" {
        // Whatever it is, the error must not quote any of it.
        return parse(&text)
            .map(Some)
            .map_err(|problem| E::custom(format_args!("`{key}`: {problem}")));
    }
    if holds_secret(text.as_bytes()) {
        return Err(E::custom(format_args!("`{key}`: {MISPLACED_SECRET}")));
    }
    if matches!(key, "idle_release" | "expiry_warning") && values::has_months(&text) {
        warnings.push(format!("`{key}`: {}", values::MONTHS));
    }
    parse(text.trim()).map(Some).map_err(|problem| {
        let problem = values::lookalike(text.trim()).unwrap_or(problem);
        E::custom(format_args!("`{key}`: {problem}"))
    })
}

fn text(text: &str) -> Result<String, String> {
    Ok(text.into())
}

fn path(text: &str) -> Result<PathBuf, String> {
    Ok(text.into())
}

fn secret(text: &str) -> Result<ClusterSecret, String> {
    text.parse().map_err(|error: IdentityError| error.to_string())
}

fn list(text: &str) -> Result<Vec<String>, String> {
    Ok(text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(Into::into).collect())
}

fn number<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    values::check_point(text)?;
    let number: u64 = text.parse().map_err(|_| "it must be a non-negative integer")?;
    number.try_into().map_err(|_| format!("{number} is too large"))
}

fn size<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let bytes = values::size(text)?;
    bytes.try_into().map_err(|_| format!("{bytes} is too large"))
}

fn duration_or_never(text: &str) -> Result<Option<Duration>, String> {
    const YEAR: Duration = Duration::from_hours(365 * 24);
    if ["never", "none", "null"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Ok(None);
    }
    match values::long_duration(text) {
        Ok(time) if time > YEAR && values::has_months(text) => Err(values::MONTHS.into()),
        Ok(time) => Ok(Some(time)),
        Err(problem) => Err(problem + ", or never"),
    }
}

fn naming(text: &str) -> Result<Naming, String> {
    match text.strip_prefix("shared:") {
        Some(name) => Ok(Naming::Shared(name.trim().into())),
        None => choice(text, [("host", Naming::Host), ("spiffe", Naming::Spiffe)])
            .map_err(|problem| problem + " or shared:NAME"),
    }
}

fn switch(text: &str) -> Result<bool, String> {
    choice(text, [("true", true), ("false", false)])
}

fn runtime(text: &str) -> Result<Runtime, String> {
    choice(text, [("current", Runtime::Current), ("isolated", Runtime::Isolated)])
}

fn congestion(text: &str) -> Result<Congestion, String> {
    choice(text, [("low-delay", Congestion::LowDelay), ("cubic", Congestion::Cubic)])
}

pub(crate) fn tcp(text: &str) -> Result<Tcp, String> {
    choice(text, [("off", Tcp::Off), ("fallback", Tcp::Fallback), ("only", Tcp::Only)])
}

fn on_expiry(text: &str) -> Result<OnExpiry, String> {
    choice(text, [("go-on", OnExpiry::GoOn), ("end", OnExpiry::End)])
}

/// `low-delay`, `low_delay` and `LowDelay` are the same.
fn choice<T, const N: usize>(text: &str, choices: [(&str, T); N]) -> Result<T, String> {
    let plain = |word: &str| word.replace(['-', '_'], "").to_ascii_lowercase();
    let words = choices.each_ref().map(|(word, _)| *word);
    let problem = format!("it must be {} or {}", words[..N - 1].join(", "), words[N - 1]);
    let found = choices.into_iter().find(|(word, _)| plain(word) == plain(text));
    found.map(|(_, choice)| choice).ok_or(problem)
}

#[derive(Default)]
enum Value {
    #[default]
    Absent,
    Null,
    Given(Text),
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        Ok(Option::deserialize(source)?.map_or(Self::Null, Self::Given))
    }
}

/// A value as text. Sources differ in whether `10` from the environment is a number.
struct Text {
    text: String,
    form: Form,
}

/// The spelling of all but the first is lost.
enum Form {
    Exact,
    Fraction,
    Boolean,
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self { text, form: Form::Exact }
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(TextVisitor)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = Text;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text, a number or a list")
    }

    fn visit_str<E>(self, text: &str) -> Result<Text, E> {
        Ok(text.to_owned().into())
    }

    fn visit_bool<E>(self, switch: bool) -> Result<Text, E> {
        Ok(Text { text: switch.to_string(), form: Form::Boolean })
    }

    fn visit_u64<E>(self, number: u64) -> Result<Text, E> {
        Ok(number.to_string().into())
    }

    fn visit_i64<E>(self, number: i64) -> Result<Text, E> {
        Ok(number.to_string().into())
    }

    fn visit_f64<E>(self, number: f64) -> Result<Text, E> {
        Ok(Text { text: number.to_string(), form: Form::Fraction })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Text, A::Error> {
        let mut all = Vec::new();
        while let Some(Text { text, .. }) = items.next_element()? {
            all.push(text);
        }
        Ok(all.join(",").into())
    }
}

//! [`Settings`]: a node's configuration from a file or the environment.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::config::{Config, ConfigBuilder, Congestion, OnExpiry, Runtime, values};
use crate::identity::Naming;
use crate::transport::renewal::IdentityFiles;

/// Declares each setting with the function that reads its text, and with its builder method if it has a plain one.
macro_rules! settings {
    ($($name:ident: $type:ty = $read:expr,)* ; $($(#[$doc:meta])* $other:ident: $other_type:ty = $read_other:expr,)*) => {
        /// A node's settings for any serde source, such as `toml`, `figment` or `config`. All are optional, and an unknown key is
        /// an error. Times are written as `10s` or `1m30s`, sizes as `4MiB`, and lists also as text with commas.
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
            /// The paths `cert`, `key` and `ca`.
            pub identity: Option<IdentityFiles>,
        }

        #[derive(Deserialize)]
        #[serde(deny_unknown_fields, rename = "Settings")]
        struct Texts {
            $($name: Option<Text>,)*
            $($other: Option<Text>,)*
            identity: Option<IdentityFiles>,
        }

        impl<'de> Deserialize<'de> for Settings {
            fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
                let texts = Texts::deserialize(source)?;
                Ok(Self {
                    $($name: read(stringify!($name), texts.$name, $read)?,)*
                    $($other: read(stringify!($other), texts.$other, $read_other)?,)*
                    identity: texts.identity,
                })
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
    congestion: Congestion = congestion,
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
    socket_buffer: usize = size,
    lane_stuck_after: Duration = values::duration,
    expiry_warning: Duration = values::duration,
    on_expiry: OnExpiry = on_expiry,
    ;
    /// The system's name, instead of the one that the program gives to [`builder`](Self::builder).
    system: String = text,
    /// Chooses [`Runtime::Dedicated`] with so many threads.
    threads: usize = number,
    /// For [`ClusterTransport::seeds`](crate::ClusterTransport::seeds), or a membership adapter.
    seeds: Vec<String> = list,
}

impl Settings {
    /// A builder with these settings, which the program can still change. Its `build` checks their ranges. `system` applies
    /// unless the settings name one.
    pub fn builder(&self, system: &str) -> ConfigBuilder {
        let builder = self.apply(Config::builder(self.system.as_deref().unwrap_or(system)));
        match self.threads {
            Some(threads) => builder.runtime(Runtime::Dedicated { threads }),
            None => builder,
        }
    }
}

fn read<T, E: de::Error>(
    key: &str,
    text: Option<Text>,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, E> {
    let parsed = text.map(|Text(text)| parse(text.trim()));
    parsed.transpose().map_err(|problem| E::custom(format_args!("`{key}`: {problem}")))
}

fn text(text: &str) -> Result<String, String> {
    Ok(text.into())
}

fn list(text: &str) -> Result<Vec<String>, String> {
    Ok(text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(Into::into).collect())
}

fn number<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let number: u64 = text.parse().map_err(|_| "it must be a whole number, and not negative")?;
    number.try_into().map_err(|_| format!("{number} is too large"))
}

fn size<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let bytes = values::size(text)?;
    bytes.try_into().map_err(|_| format!("{bytes} is too large"))
}

fn duration_or_never(text: &str) -> Result<Option<Duration>, String> {
    if text.eq_ignore_ascii_case("never") { Ok(None) } else { values::duration(text).map(Some) }
}

fn naming(text: &str) -> Result<Naming, String> {
    match text.strip_prefix("shared:") {
        Some(name) => Ok(Naming::Shared(name.trim().into())),
        None => choice(text, [("host", Naming::Host), ("spiffe", Naming::Spiffe)])
            .map_err(|problem| problem + " or shared:NAME"),
    }
}

fn congestion(text: &str) -> Result<Congestion, String> {
    choice(text, [("low-delay", Congestion::LowDelay), ("cubic", Congestion::Cubic)])
}

fn on_expiry(text: &str) -> Result<OnExpiry, String> {
    choice(text, [("go-on", OnExpiry::GoOn), ("end", OnExpiry::End)])
}

/// `low-delay`, `low_delay` and `LowDelay` are the same.
fn choice<T>(text: &str, choices: [(&str, T); 2]) -> Result<T, String> {
    let plain = |word: &str| word.replace(['-', '_'], "").to_ascii_lowercase();
    let problem = format!("it must be {} or {}", choices[0].0, choices[1].0);
    let found = choices.into_iter().find(|(word, _)| plain(word) == plain(text));
    found.map(|(_, choice)| choice).ok_or(problem)
}

/// A value as text. Sources differ in whether `10` from the environment is a number.
struct Text(String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(TextVisitor).map(Self)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text, a number or a list")
    }

    fn visit_str<E>(self, text: &str) -> Result<String, E> {
        Ok(text.into())
    }

    fn visit_u64<E>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_i64<E>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_f64<E>(self, number: f64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<String, A::Error> {
        let mut all = Vec::new();
        while let Some(Text(item)) = items.next_element()? {
            all.push(item);
        }
        Ok(all.join(","))
    }
}

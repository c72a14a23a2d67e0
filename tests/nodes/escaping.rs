//! A peer's text is escaped once in logs, events and errors.

use cluster_quic::{Address, CallError, Event, Peer, Received, RemoteTell};
use kit::Log;

use crate::node::in_process;

const RAW: &str = "é\n\u{1b}[31m\u{85}\u{2028}\u{202e}\u{2066}z";
const ESCAPED: &str = r"é\n\u{1b}[31m\u{85}\u{2028}\u{202e}\u{2066}z";

#[tokio::test(start_paused = true)]
async fn a_tell_handler_s_error_is_escaped_in_the_log_and_the_event() {
    let (log, _guard) = Log::begin(tracing::Level::WARN);
    let [a, b] = in_process(|config| config);
    let mut events = b.events();
    b.on_tell(async |tell: Received| Err(tell.manifest().to_owned())).unwrap();
    a.tell(b.address(), RemoteTell::new("/x", RAW, vec![])).unwrap();
    loop {
        if let Event::HandlerFailed { error, .. } = events.recv().await.unwrap() {
            break assert_eq!(error, ESCAPED);
        }
    }
    assert!(log.text().contains(ESCAPED), "{:?}", log.text());
}

#[tokio::test(start_paused = true)]
async fn a_call_s_error_is_escaped_once_however_often_it_is_relayed() {
    let [a, b] = in_process(|config| config);
    b.on_fallible_call("fail", async |_: Peer, text: String| Err::<(), _>(text)).unwrap();
    let peer = a.peer(b.address()).unwrap();
    for text in [RAW, ESCAPED] {
        let result: Result<(), _> = peer.call("fail", &text).await;
        assert_eq!(result, Err(CallError::Failed(ESCAPED.into())));
    }
}

#[tokio::test(start_paused = true)]
async fn a_decoder_s_error_is_escaped() {
    let [a, b] = in_process(|config| config);
    b.on_fallible_call("echo", async |_: Peer, text: String| Ok::<_, String>(text)).unwrap();
    let result: Result<Address, _> = a.peer(b.address()).unwrap().call("echo", &RAW).await;
    for error in [result.unwrap_err().to_string(), RAW.parse::<Address>().unwrap_err().to_string()]
    {
        assert!(error.contains(ESCAPED), "{error:?}");
    }
}

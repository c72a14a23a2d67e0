//! Methods as tower services.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::futures::OwnedNotified;
use tower_service::Service;

use super::{Method, MethodCall, MethodError};
use crate::error::HandlerExists;
use crate::peer::Peer;
use crate::peer::pipeline::nesting;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::util::sync::Mutex;
use crate::wire::address::Address;

impl<Q, R, E> Method<Q, R, E> {
    /// Returns a tower `Service` that calls this method on the node at `to`.
    ///
    /// The service is not ready while a call would have to wait because of [`max_calls`](crate::ConfigBuilder::max_calls).
    /// Readiness reserves no permit, so a call may still have to wait, up to its deadline.
    pub fn client(self, node: impl Into<WeakTransport>, to: Address) -> MethodClient<Q, R, E> {
        MethodClient { method: self, node: node.into(), to, vacancy: None }
    }

    /// Like [`serve`](Self::serve), but with a tower `Service` as the handler. Each call clones the service, and waits until
    /// the clone is ready.
    ///
    /// The service's error must convert into `E`. If its layers have error types of their own, convert them with `map_err`.
    ///
    /// # Errors
    /// [`HandlerExists`]: calls of this name already have a handler.
    pub fn serve_service<S>(self, node: &ClusterTransport, service: S) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        R: Serialize + 'static,
        E: Serialize + 'static,
        S: Service<Q, Response = R, Error: Into<E>, Future: Send> + Clone + Send + 'static,
    {
        self.serve_mapped(node, service, |_, request| request)
    }

    /// Like [`serve_service`](Self::serve_service), but the service gets the pair of caller and request. So it can read the
    /// caller's [identity](Peer::identity) and the request's [context](Peer::context).
    ///
    /// # Errors
    /// [`HandlerExists`]: calls of this name already have a handler.
    pub fn serve_service_with_caller<S>(
        self,
        node: &ClusterTransport,
        service: S,
    ) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        R: Serialize + 'static,
        E: Serialize + 'static,
        S: Service<(Peer, Q), Response = R, Error: Into<E>, Future: Send> + Clone + Send + 'static,
    {
        self.serve_mapped(node, service, |from, request| (from, request))
    }

    fn serve_mapped<S, I>(
        self,
        node: &ClusterTransport,
        service: S,
        input: fn(Peer, Q) -> I,
    ) -> Result<(), HandlerExists>
    where
        Q: DeserializeOwned + Send + 'static,
        R: Serialize + 'static,
        E: Serialize + 'static,
        I: Send + 'static,
        S: Service<I, Response = R, Error: Into<E>, Future: Send> + Clone + Send + 'static,
    {
        // A service need not be `Sync`.
        let service = Mutex::new(service);
        self.serve(node, move |from, request| {
            let mut service = service.lock().clone();
            async move {
                poll_fn(|cx| service.poll_ready(cx)).await.map_err(Into::into)?;
                service.call(input(from, request)).await.map_err(Into::into)
            }
        })
    }
}

/// A tower `Service` that calls one [`Method`] on one node; made by [`Method::client`]. It does not keep the calling node
/// alive.
#[derive(Debug)]
pub struct MethodClient<Q, R, E = String> {
    method: Method<Q, R, E>,
    node: WeakTransport,
    to: Address,
    /// Set while it is not ready.
    vacancy: Option<Pin<Box<OwnedNotified>>>,
}

impl<Q, R, E> Clone for MethodClient<Q, R, E> {
    fn clone(&self) -> Self {
        self.method.client(&self.node, self.to.clone())
    }
}

impl<Q: Serialize, R: DeserializeOwned, E: DeserializeOwned> Service<Q> for MethodClient<Q, R, E> {
    type Response = R;
    type Error = MethodError<E>;
    type Future = MethodCall<R, E>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        if self.vacancy.is_none()
            && let (Ok(peer), Some(tier)) = (self.node.peer_or_self(&self.to), nesting::enter())
        {
            let limits = peer.core.limits();
            let name = limits.outgoing.calls_of(self.method.name()).id;
            self.vacancy = limits.outgoing.permits.vacancy(tier, name).map(Box::pin);
        }
        if let Some(vacancy) = &mut self.vacancy {
            ready!(vacancy.as_mut().poll(cx));
            self.vacancy = None;
        }
        // Any error is left to the call, because tower discards a service whose `poll_ready` fails.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Q) -> Self::Future {
        self.method.call(&self.node, &self.to, &request)
    }
}

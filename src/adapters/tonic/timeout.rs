//! [`Timeout`]: a server's limit on the time until its response begins.

use std::task::{Context, Poll};
use std::time::Duration;

use tonic::TimeoutExpired;
use tonic::server::NamedService;
use tower_service::Service;

use super::server::BoxError;
use crate::util::tasks::BoxFuture;

/// Takes the place of tonic's `Server::timeout`, as in `serve(&node, Timeout::new(service, limit))`.
///
/// If the response has not begun within the limit, the handler is cancelled, and the client gets `Cancelled`. The rest of a
/// stream has no limit.
#[derive(Debug, Clone)]
pub struct Timeout<S> {
    service: S,
    limit: Duration,
}

impl<S> Timeout<S> {
    /// Wraps a generated server, or routes.
    pub fn new(service: S, limit: Duration) -> Self {
        Self { service, limit }
    }
}

impl<S: NamedService> NamedService for Timeout<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<R, Error: Into<BoxError>, Future: Send + 'static>, R> Service<R> for Timeout<S> {
    type Response = S::Response;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<S::Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.service.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, request: R) -> Self::Future {
        let response = tokio::time::timeout(self.limit, self.service.call(request));
        Box::pin(async { response.await.map_err(|_| TimeoutExpired(()))?.map_err(Into::into) })
    }
}

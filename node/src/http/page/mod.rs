//! Status page with the state of this node and its cluster. The page is read-only and has no authentication, so the
//! page is served only to this host by default.
//!
//! `view` renders the page as HTML.

mod view;

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderName, StatusCode, header};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use pontoon_proto::v1;
use pontoon_store::rt::wall_clock;
use pontoon_store::tasks::Task;
use tokio::net::TcpListener;
use tracing::{info, warn};

use crate::api;
use crate::api::status;
use crate::config::PageConfig;
use crate::daemon::Daemon;
use crate::http::listener::{LimitedListener, only_for_this_host};
use crate::member::objects;
use crate::member::read::ReadExtent;
use crate::serve::{self, ServeError};

use view::PageView;

/// Delay before another attempt to open the port.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Response headers. The browser may only render the page with its inline style: no other content, no forms, no
/// caching, no frames.
const HEADERS: [(HeaderName, &str); 6] = [
    (header::CACHE_CONTROL, "no-store"),
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::CONTENT_TYPE, "text/html; charset=utf-8"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // Each connection serves a single request.
    (header::CONNECTION, "close"),
];

/// Opens a port that the configuration names explicitly. [`run`] opens the default port.
pub(crate) async fn open(page: Option<PageConfig>) -> Result<Option<TcpListener>, ServeError> {
    match page {
        Some(page) if page.given => serve::bind_page(page.address).await.map(Some),
        _ => Ok(None),
    }
}

/// Serves the page until the daemon stops. Retries until the port is open.
pub(crate) async fn run(daemon: Arc<Daemon>, listener: Option<TcpListener>) {
    let Some(page) = daemon.config.page else { return };
    let task = daemon.tasks.task("page");
    task.begin();
    let serving = async {
        let listener = match listener {
            Some(listener) => listener,
            None => bind(page.address, &task).await,
        };
        info!(address = %listener.local_addr().unwrap_or(page.address), "serving the status page");
        axum::serve(LimitedListener::of(listener), router(daemon.clone())).await
    };
    // Requests only read data, so a shutdown can interrupt them.
    daemon.stop.run_until_cancelled(serving).await;
}

async fn bind(address: SocketAddr, task: &Task) -> TcpListener {
    let mut reported = false;
    loop {
        match serve::bind_page(address).await {
            Ok(listener) => {
                if reported {
                    task.end(Ok::<(), ServeError>(()));
                    task.begin();
                }
                return listener;
            }
            Err(error) => {
                if !std::mem::replace(&mut reported, true) {
                    warn!("{error}; trying again every {} s", RETRY_DELAY.as_secs());
                }
                task.end(Err(error));
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
        task.begin();
    }
}

fn router(daemon: Arc<Daemon>) -> Router {
    Router::new()
        .route("/", get(show))
        .fallback(async || (StatusCode::NOT_FOUND, "the only page is /\n"))
        .layer(middleware::from_fn_with_state(daemon.clone(), only_for_this_host))
        .with_state(daemon)
}

async fn show(State(daemon): State<Arc<Daemon>>) -> Response {
    let view = collect(&daemon).await;
    (HEADERS, view::page(&view)).into_response()
}

/// Collects the content of the page. Without a quorum, the page shows the local replica and says so.
async fn collect(daemon: &Daemon) -> PageView {
    let mut view = PageView { node: daemon.name(), now_ms: wall_clock().0, ..PageView::default() };
    let Some(member) = daemon.try_member() else {
        view.status = status::status(daemon);
        return view;
    };
    let (basis, status) = tokio::join!(member.read(None, ReadExtent::Network("")), status::current(daemon));
    view.status = status;
    let state = basis.look(&member);
    view.networks = state.networks.values().map(|network| objects::network(&state, network)).collect();
    let containers = state.endpoints.values().filter(|endpoint| !endpoint.is_spare() && !endpoint.is_host());
    view.endpoints = objects::with_dead_hosts(&member, containers.map(|endpoint| objects::endpoint(&state, endpoint)));
    // An empty request has no filter, so the selection cannot fail.
    let leases = api::select_leases(&state, &v1::ListLeasesRequest::default()).unwrap_or_default();
    view.leases = objects::leases_with_dead_hosts(&member, leases);
    view.freshness = Some(basis.of(&state));
    view
}

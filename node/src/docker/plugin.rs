//! Plugin socket for Docker's engine: HTTP and JSON over a unix socket.

mod listener;
mod releases;
mod replay;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::connect_info::Connected;
use axum::extract::rejection::BytesRejection;
use axum::extract::{ConnectInfo, DefaultBodyLimit, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::serve::IncomingStream;
use pontoon_proto::one_line;
use pontoon_store::rt::{spawn, timeout};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::{DRIVER, UNANSWERED, endpoint, ipam, network};
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind, shortened};
use crate::member::life_cycle;
pub(crate) use listener::PluginListener;
use releases::Releases;
use replay::Replay;

/// Content type of all responses.
const MEDIA_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";
/// Maximum length of a request, in bytes. The largest requests of an engine have some hundred auxiliary addresses.
const MAX_REQUEST: usize = 1 << 20;
/// Maximum length of an error message, in bytes. Only messages that quote a long request are cut.
const MAX_MESSAGE: usize = 1000;
/// Timeout of a handler, because a user of the engine is waiting.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(9);

/// Status and body of a response.
type Answer = (StatusCode, Value);

/// State that the handlers share.
#[derive(Clone)]
pub(crate) struct Driver {
    daemon: Arc<Daemon>,
    replay: Arc<Replay>,
    releases: Releases,
}

/// The process at the other end of a connection.
#[derive(Clone, Copy)]
struct EngineProcess(Option<i32>);

impl Connected<IncomingStream<'_, PluginListener>> for EngineProcess {
    fn connect_info(stream: IncomingStream<'_, PluginListener>) -> Self {
        Self(stream.io().peer_cred().ok().and_then(|credentials| credentials.pid()))
    }
}

/// Serves the plugin socket until `stop`.
pub(crate) async fn serve(daemon: Arc<Daemon>, listener: PluginListener, stop: CancellationToken) -> io::Result<()> {
    // Use a fallback handler, so that unknown paths also get a JSON response.
    let router = Router::new().fallback(call).layer(DefaultBodyLimit::max(MAX_REQUEST)).with_state(Driver::new(daemon));
    let service = router.into_make_service_with_connect_info::<EngineProcess>();
    axum::serve(listener, service).with_graceful_shutdown(stop.cancelled_owned()).await
}

/// Handles a request. The path names the method.
async fn call(
    State(driver): State<Driver>,
    ConnectInfo(EngineProcess(caller)): ConnectInfo<EngineProcess>,
    verb: Method,
    address: Uri,
    body: Result<Bytes, BytesRejection>,
) -> Response {
    let method = address.path().trim_start_matches('/').to_owned();

    let (status, value) = match body {
        _ if verb != Method::POST => unknown(&method),
        Ok(body) => driver.handle(method, body, caller).await,
        Err(rejection) => {
            let message = format!("{method}: the request is incomplete, or larger than {MAX_REQUEST} bytes");
            (rejection.status(), failure(&method, message))
        }
    };
    (status, [(header::CONTENT_TYPE, MEDIA_TYPE)], value.to_string()).into_response()
}

impl Driver {
    pub(crate) fn new(daemon: Arc<Daemon>) -> Self {
        Self { daemon, replay: Arc::default(), releases: Releases::default() }
    }

    /// Runs a method within its time. `caller`: the id of the engine's process.
    pub(crate) async fn handle(self, method: String, body: Bytes, caller: Option<i32>) -> Answer {
        debug!(%method, request = %String::from_utf8_lossy(&body), "request of an engine");

        // Run in a separate task, so that a closed connection cannot interrupt the work halfway.
        let called = method.clone();
        let work = spawn(async move {
            let dispatched = timeout(HANDLER_TIMEOUT, dispatch(&self, &called, &body, caller)).await;
            let result = dispatched.unwrap_or(Err(CallError::Late));
            if result.as_ref().is_err_and(CallError::is_unanswered) {
                self.daemon.engine.quorum.record_refusal();
            }
            result
        });

        match work.await {
            Ok(Ok(value)) => (StatusCode::OK, value),
            Ok(Err(error)) => refusal(&method, error),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, failure(&method, error.to_string())),
        }
    }
}

/// Logs a failed call, and returns its response. The plugin protocol carries the failure of a valid request in the
/// body, with status 200.
fn refusal(method: &str, error: CallError) -> Answer {
    match error {
        CallError::Unknown => unknown(method),
        CallError::Malformed(message) => (StatusCode::BAD_REQUEST, failure(method, message)),
        CallError::Late => {
            let message = format!(
                "{UNANSWERED}{method} was not complete within {} s; pontoon status may show the reason",
                HANDLER_TIMEOUT.as_secs()
            );
            warn!("{message}");
            (StatusCode::OK, failure(method, message))
        }
        CallError::Lost => {
            let again = "the engine has repeated a request without its content, because pontoond stopped before the \
                         answer";
            let message = format!("{method}: {UNANSWERED}{again}; run the command again");
            warn!("{message}");
            (StatusCode::OK, failure(method, message))
        }
        CallError::Failed(error) => {
            warn!(%method, reason = %error.kind, error = %error.message, "refused a request of the engine");
            (StatusCode::OK, failure(method, text(&error)))
        }
    }
}

fn unknown(method: &str) -> Answer {
    let message = format!("{method:?} is not a method of this plugin");
    (StatusCode::NOT_FOUND, failure(method, shortened(message, MAX_MESSAGE)))
}

/// Returns an error response. The engine expects the error of an IPAM method in another field.
fn failure(method: &str, message: String) -> Value {
    // Docker prints the message unchanged, so control characters must be escaped.
    let message = one_line(&message);
    if method.starts_with("IpamDriver.") { json!({ "Error": message }) } else { json!({ "Err": message }) }
}

/// Returns message and hint in a single line, as shown by an engine.
fn text(error: &DaemonError) -> String {
    let start = if may_pass(error) { UNANSWERED } else { "" };
    let separator = if error.hint.is_empty() { "" } else { "; " };
    format!("{start}{}{separator}{}", error.message, error.hint)
}

/// Returns whether a later start can succeed without a change. A member also ends at a change of the node's role.
fn may_pass(error: &DaemonError) -> bool {
    error.is_unanswered() || error.is(ErrorKind::ShuttingDown)
}

/// Reason why a call failed.
enum CallError {
    /// Method does not exist. Engines detect optional methods by this error.
    Unknown,
    /// Request is malformed.
    Malformed(String),
    /// Request is empty. If a connection ends without a response, for example because this daemon was killed, the
    /// engine retries after a second. The retry has an empty body, because the first attempt has consumed the body
    /// (Docker 20.10 to 29; moby issues 35459 and 39331). An empty body must not pass for a valid request, such as a
    /// request for any subnet.
    Lost,
    /// Handler timed out.
    Late,
    /// Handler failed.
    Failed(DaemonError),
}

impl CallError {
    /// Returns whether the cluster or this daemon did not answer in time.
    fn is_unanswered(&self) -> bool {
        match self {
            Self::Lost | Self::Late => true,
            Self::Failed(error) => may_pass(error),
            Self::Unknown | Self::Malformed(_) => false,
        }
    }
}

impl From<DaemonError> for CallError {
    fn from(error: DaemonError) -> Self {
        Self::Failed(DaemonError { message: shortened(error.message, MAX_MESSAGE), ..error })
    }
}

/// Parses the body of a request.
fn read<T: DeserializeOwned>(method: &str, body: &[u8]) -> Result<T, CallError> {
    if body.is_empty() {
        return Err(CallError::Lost);
    }

    // Require an object: the derived deserializer of `T` would also accept a list.
    let fields: Result<Map<String, Value>, _> = serde_json::from_slice(body);
    let request = fields.and_then(|fields| serde_json::from_value(Value::Object(fields)));
    request.map_err(|error| CallError::Malformed(shortened(format!("{method}: invalid request: {error}"), MAX_MESSAGE)))
}

/// Returns the response of methods with a constant response.
fn fixed(method: &str) -> Option<Value> {
    let value = match method {
        "Plugin.Activate" => json!({ "Implements": ["NetworkDriver", "IpamDriver"] }),
        // Local scope, because each engine stores its own networks. The containers still reach other hosts.
        "NetworkDriver.GetCapabilities" => json!({ "Scope": "local", "ConnectivityScope": "global" }),
        "IpamDriver.GetDefaultAddressSpaces" => {
            json!({ "LocalDefaultAddressSpace": DRIVER, "GlobalDefaultAddressSpace": DRIVER })
        }
        // No action: this node learns of other nodes from the Raft log.
        "NetworkDriver.DiscoverNew" | "NetworkDriver.DiscoverDelete" => json!({}),
        _ => return None,
    };
    Some(value)
}

/// Runs a method, and returns the body of the response.
async fn dispatch(driver: &Driver, method: &str, body: &[u8], caller: Option<i32>) -> Result<Value, CallError> {
    let Driver { daemon, replay, releases } = driver;
    if let Some(value) = fixed(method) {
        return Ok(value);
    }

    // The answer needs neither the request nor a membership.
    if method == "NetworkDriver.EndpointOperInfo" {
        endpoint::finish_join(daemon, &read(method, body).unwrap_or_default()).await?;
        return Ok(json!({ "Value": {} }));
    }

    // A starting engine must get its subnets also from a daemon that is slow to resume.
    if method == "IpamDriver.RequestPool" {
        if body.is_empty() {
            return replay.lost_pool(daemon).await.ok_or(CallError::Lost);
        }
        return Ok(replay.request_pool(daemon, read(method, body)?).await?);
    }

    // Wait until the daemon has resumed its membership. An engine that starts with the host sends requests at once.
    daemon.settled().await;

    let empty = |()| json!({});
    let value = match method {
        // A daemon that fails to resume must not have asked for a replay, because the replay would fail.
        "IpamDriver.GetCapabilities" => {
            replay.begin();
            if let Some(member) = daemon.try_member() {
                life_cycle::before_engine_starts(&member).await;
            }
            json!({ "RequiresMACAddress": false, "RequiresRequestReplay": true })
        }
        "IpamDriver.ReleasePool" => ipam::release_pool(daemon, read(method, body)?).await.map(empty)?,
        "IpamDriver.RequestAddress" => replay.request_address(daemon, read(method, body)?).await?,
        "IpamDriver.ReleaseAddress" => {
            let released = ipam::release_address(daemon, read(method, body)?).await;
            releases.wait_for_turn(daemon).await;
            released.map(empty)?
        }
        "NetworkDriver.CreateNetwork" => {
            let request = read(method, body)?;
            replay.check_new(daemon, &request)?;
            network::create_network(daemon, request).await.map(empty)?
        }
        "NetworkDriver.DeleteNetwork" => {
            network::delete_network(daemon, read(method, body)?, caller).await.map(empty)?
        }
        "NetworkDriver.CreateEndpoint" => endpoint::create_endpoint(daemon, read(method, body)?).await?,
        "NetworkDriver.DeleteEndpoint" | "NetworkDriver.Leave" => {
            endpoint::end_endpoint(daemon, read(method, body)?).await.map(empty)?
        }
        "NetworkDriver.Join" => endpoint::join(daemon, read(method, body)?, caller).await?,
        _ => return Err(CallError::Unknown),
    };
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::PassError;

    #[test]
    fn a_start_that_meets_a_change_of_the_role_is_marked_for_its_repetition() {
        let interrupted = DaemonError::from(PassError::Stopped);
        assert!(text(&interrupted).starts_with(UNANSWERED));
        assert!(CallError::from(interrupted).is_unanswered());

        assert!(!text(&PassError::NoMember.into()).contains(UNANSWERED));
    }
}

//! The control API of `serve`, and `detcd-sim fault`, which is its client.

use std::convert::Infallible;
use std::error::Error;
use std::rc::Rc;

use bytes::Bytes;
use detcd_scenarios::usage::UsageError;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::FaultSpec;
use detcd_sim::scenario::levels::Level;
use http::header::{CONTENT_TYPE, HOST, ORIGIN};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::{Map, Value, json};
use tokio::net::TcpStream;

use super::args::FaultArgs;
use super::process_faults;
use crate::event::{Encounter, Event};
use crate::host::world::MS;
use crate::nemesis::Nemesis;
use crate::program::demand;

pub(super) const VARIABLE: &str = "DETCD_CONTROL";
const BODY_BYTES_MAX: usize = 1 << 16;

/// Serves one connection to the control port. `has_process` says whether faults can pause and kill the program.
pub(super) async fn serve(nemesis: Rc<Nemesis>, has_process: bool, stream: TcpStream) {
    let service = hyper::service::service_fn(async |request: Request<Incoming>| {
        let asks_for_fault = request.method() == Method::POST && request.uri().path() == "/fault";
        let (status, body) = match answer(&nemesis, has_process, request).await {
            Ok(body) => (StatusCode::OK, body),
            Err((status, error)) => {
                // A script may ignore the response.
                if asks_for_fault && status != StatusCode::FORBIDDEN {
                    nemesis.world().emit(Event::Encountered(Encounter::DemandRefused(error.clone())));
                }
                (status, json!({ "error": error }))
            }
        };
        let response = Response::builder().status(status).header(CONTENT_TYPE, "application/json");
        Ok::<_, Infallible>(response.body(Full::<Bytes>::from(format!("{body}\n"))).expect("a valid response"))
    });
    let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}

async fn answer(
    nemesis: &Rc<Nemesis>,
    has_process: bool,
    request: Request<Incoming>,
) -> Result<Value, (StatusCode, String)> {
    let (invalid, conflict) = (|error| (StatusCode::BAD_REQUEST, error), |error| (StatusCode::CONFLICT, error));
    match (request.method(), request.uri().path()) {
        _ if request.headers().contains_key(ORIGIN) => Err((StatusCode::FORBIDDEN, "web pages have no access".into())),
        (&Method::GET, "/status") => Ok(status(nemesis)),
        (&Method::POST, "/begin") => {
            nemesis.world().tap.lock().calls.begin(request.uri().query() == Some("provisional"));
            Ok(status(nemesis))
        }
        (&Method::POST, "/heal") => nemesis.heal().await.map(|()| status(nemesis)).map_err(conflict),
        (&Method::POST, "/fault") => {
            let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect().await;
            let body = body.map_err(|error| invalid(error.to_string()))?.to_bytes();
            let mut fields: Map<_, _> = serde_json::from_slice(&body).map_err(|error| invalid(error.to_string()))?;
            fields.retain(|_, value| !value.is_null());
            let table = toml::Value::try_from(fields).map_err(|error| invalid(error.to_string()))?;
            let fault = FaultSpec::parse(&table.to_string()).map_err(invalid)?;
            demand::check(&fault, Level::Serve, &nemesis.world().plan).map_err(invalid)?;
            if process_faults::KINDS.contains(&fault.kind) && !has_process {
                let needed = "a command that `serve` has started, and whose stdin is not a terminal";
                return Err(invalid(format!("fault `{}` is not available here: it needs {needed}", fault.kind.name())));
            }
            let struck = nemesis.inject(&fault).await.map_err(conflict)?;
            Ok(json!({ "members": struck.iter().map(ToString::to_string).collect::<Value>() }))
        }
        _ => Err((StatusCode::NOT_FOUND, "expected GET /status, or POST /fault, /begin or /heal".into())),
    }
}

fn status(nemesis: &Nemesis) -> Value {
    let (world, schedule) = (nemesis.world(), nemesis.schedule());
    let member = |machine: MachineId| {
        let endpoint = format!("{}://{}", world.settings.scheme(), world.settings.real_addresses[machine.place()]);
        json!({ "name": machine.to_string(), "endpoint": endpoint, "ready": world.lock().machines[machine].is_ready })
    };
    let faults = schedule.active().map(|strike| {
        json!({ "kind": strike.fault.kind.name(), "member": strike.target().map(|machine| machine.to_string()) })
    });
    let listed = world.members();
    let machines = world.plan.nodes.machines().filter(|it| it.place() < world.plan.founders || listed.contains(it));
    json!({
        "time_ms": world.now() / MS,
        "leader": world.leader().map(|leader| leader.to_string()),
        "members": machines.map(member).collect::<Value>(),
        "faults": faults.collect::<Value>(),
        "steps_left": if nemesis.is_healed() { 0 } else { world.steps_left() },
    })
}

/// Implements `detcd-sim fault`, and returns the API's response.
pub(super) fn fault(
    FaultArgs { kind, place, duration, to, strength, control }: FaultArgs,
) -> Result<Value, UsageError> {
    let url = control.or_else(|| std::env::var(VARIABLE).ok());
    let url = url.ok_or_else(|| UsageError(format!("set {VARIABLE} or --control to the URL that `serve` prints")))?;
    let (kind, duration_ms) = (kind.to_ascii_lowercase(), duration.map(|duration| duration.as_millis() as u64));
    let strength = strength.map(|text| text.parse::<u64>().map_or(json!(text), Value::from));
    let mut body = json!({ "kind": kind, "place": place, "to": to, "duration_ms": duration_ms, "strength": strength });
    let fields = body.as_object_mut().expect("an object");
    fields.retain(|_, value| !value.is_null());
    let request = match kind.as_str() {
        "begin" | "heal" | "status" if fields.len() > 1 => {
            return Err(UsageError(format!("`{kind}` takes only --control")));
        }
        "begin" | "heal" => Request::post(format!("/{kind}")).body(String::new()),
        "status" => Request::get("/status").body(String::new()),
        _ => Request::post("/fault").body(body.to_string()),
    };
    let response =
        send(&url, request.expect("a valid request")).map_err(|error| UsageError(format!("{url}: {error}")))?;
    response["error"]
        .as_str()
        .map(|error| UsageError(error.replace("`duration_ms`", "--for")))
        .map_or(Ok(response.clone()), Err)
}

#[tokio::main(flavor = "current_thread")]
async fn send(url: &str, request: Request<String>) -> Result<Value, Box<dyn Error>> {
    Ok(serde_json::from_slice(&exchange(&url.parse()?, request).await?.1)?)
}

/// Sends a request to the host of `url`, and returns the status and the body of the response.
pub(super) async fn exchange(url: &Uri, mut request: Request<String>) -> Result<(StatusCode, Bytes), Box<dyn Error>> {
    let authority = url.authority().ok_or("expected http://HOST:PORT")?;
    request.headers_mut().insert(HOST, authority.as_str().parse()?);
    let address = format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(80));
    let stream = TokioIo::new(TcpStream::connect(address).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    let response = async move {
        let response = sender.send_request(request).await?;
        Ok::<_, hyper::Error>((response.status(), response.collect().await?.to_bytes()))
    };
    Ok(tokio::join!(response, connection).0?)
}

//! The settings of tracing and profiling. An unusable value is a warning and no error, because releases up to 0.4.0
//! ignored these flags.

use super::flags::{self, FlagValues};
use super::{Adjustment, text};
use crate::os::urls::Url;

const ADDRESS: &str = "distributed-tracing-address";
const RATE: &str = "distributed-tracing-sampling-rate";
const MILLION: u32 = 1_000_000;

/// The tools that show why a member is slow.
#[derive(Clone, Debug, Default)]
pub struct Diagnosis {
    /// `--enable-pprof`.
    pub has_profiles: bool,
    /// `None` if tracing is off.
    pub tracing: Option<TracingConfig>,
}

/// The `--distributed-tracing-*` flags.
#[derive(Clone, Debug, PartialEq)]
pub struct TracingConfig {
    /// The OTLP endpoint.
    pub collector: Url,
    /// `service.name`.
    pub service_name: String,
    /// `service.instance.id`.
    pub instance_id: Option<String>,
    /// The share of the requests without a trace context that are traced, from 0 to 1.
    pub sampling_ratio: f64,
}

impl Diagnosis {
    pub(super) fn new(given: &FlagValues, adjustments: &mut Vec<Adjustment>) -> Diagnosis {
        let mut is_on = |flag| {
            flags::switch(text(given, flag)).unwrap_or_else(|| {
                adjustments.push(Adjustment { flag, why: "the value is neither true nor false; using false".into() });
                false
            })
        };
        let has_profiles = is_on("enable-pprof");
        let tracing = if is_on("enable-distributed-tracing") { tracing(given, adjustments) } else { None };
        Diagnosis { has_profiles, tracing }
    }
}

fn tracing(given: &FlagValues, adjustments: &mut Vec<Adjustment>) -> Option<TracingConfig> {
    let Some(collector) = collector(text(given, ADDRESS)) else {
        adjustments.push(Adjustment { flag: ADDRESS, why: "the value is not host:port; tracing is off".into() });
        return None;
    };
    let wanted = flags::integer(text(given, RATE));
    let rate = wanted.unwrap_or(0).clamp(0, MILLION.into());
    if wanted != Some(rate) {
        let why = format!("the value is not an integer from 0 to {MILLION}; using {rate}");
        adjustments.push(Adjustment { flag: RATE, why });
    }
    Some(TracingConfig {
        collector,
        service_name: text(given, "distributed-tracing-service-name").into(),
        instance_id: given.get("distributed-tracing-instance-id").filter(|id| !id.is_empty()).map(String::from),
        sampling_ratio: rate as f64 / f64::from(MILLION),
    })
}

/// Parses a gRPC target, which is what etcd takes, or an `http` URL.
fn collector(target: &str) -> Option<Url> {
    let address = ["dns:///", "passthrough:///", "http://"].iter().find_map(|it| target.strip_prefix(it));
    let url = match address.unwrap_or(target) {
        socket if socket.starts_with("unix:/") => socket.into(),
        port if port.starts_with(':') => format!("http://localhost{port}"),
        address => format!("http://{address}"),
    };
    Url::parse(&url).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pairs: &[(&str, &str)]) -> (Diagnosis, Vec<&'static str>) {
        let given = FlagValues::of_file(pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())));
        let mut adjustments = Vec::new();
        let diagnosis = Diagnosis::new(&given, &mut adjustments);
        (diagnosis, adjustments.iter().map(|it| it.flag).collect())
    }

    #[test]
    fn the_collector_is_written_as_for_etcd() {
        for (target, url) in [
            ("otel:4317", "http://otel:4317"),
            ("dns:///otel:4317", "http://otel:4317"),
            (":4317", "http://localhost:4317"),
            ("[::1]:4317", "http://[::1]:4317"),
            ("unix:///run/otel", "unix:///run/otel"),
        ] {
            assert_eq!(collector(target), Some(Url::parse(url).expect("valid")), "{target}");
        }
    }

    #[test]
    fn unusable_values_only_warn() {
        let on = ("enable-distributed-tracing", "true");
        for (rate, ratio) in [("-1", 0.0), ("half", 0.0), ("2000000", 1.0)] {
            let (diagnosis, warned) = read(&[on, (RATE, rate)]);
            assert_eq!(diagnosis.tracing.map(|it| it.sampling_ratio), Some(ratio));
            assert_eq!(warned, [RATE]);
        }
        let (diagnosis, warned) = read(&[on, (ADDRESS, "https://otel/v1"), ("enable-pprof", "maybe")]);
        assert!(diagnosis.tracing.is_none() && !diagnosis.has_profiles);
        assert_eq!(warned, ["enable-pprof", ADDRESS]);
    }
}

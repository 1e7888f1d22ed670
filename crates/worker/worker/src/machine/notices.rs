//! Notices that this machine is about to disappear: a file, or the metadata service of its cloud.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::Value;
use slog::{Logger, info, warn};

use crate::config::WorkerConfig;
use crate::limits::{NOTICE_LEAD_MS, NOTICE_POLL_MS, NOTICE_TIMEOUT_MS};

/// GCP announces the maintenance of a machine with GPUs so long ahead, but names no time.
const GPU_MAINTENANCE_WARNING: Duration = Duration::from_secs(3_600);

/// When a cloud will take the machine away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Now,
    At(SystemTime),
    /// The maintenance of a host of GCP.
    Maintenance,
}

type Answer = Result<Option<End>, ureq::Error>;
type Question = fn(&Metadata) -> Answer;

/// What is known about the end of this machine. The default knows of none.
#[derive(Clone, Debug, Default)]
pub struct Notices(Arc<Mutex<Known>>);

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    is_due: bool,
    /// The metadata service refuses this process, so it would miss each notice.
    is_refused: bool,
}

impl Notices {
    /// Whether the tasks must leave now. A cloud can withdraw its notice.
    pub fn is_due(&self) -> bool {
        self.0.lock().is_due
    }

    /// Returns why the node must get no tasks.
    pub(crate) fn problem(&self) -> Option<String> {
        let known = *self.0.lock();
        let refusal = "the metadata service refuses it, so it would miss spot notices; on AWS, \
                       set the hop limit of the instance to 2, or use --metadata-url off";
        let end = known.is_due.then_some("a notice says that its machine will end");
        end.or(known.is_refused.then_some(refusal)).map(str::to_owned)
    }
}

/// Sets `config.notices`, and keeps them current while a clone exists. It waits for the first
/// answer, so that a worker takes no task during a notice.
pub fn watch_notices(config: &mut WorkerConfig, logger: &Logger) -> io::Result<()> {
    let provider = &config.cloud_provider;
    let ask = question(provider).filter(|_| !["", "off"].contains(&config.metadata_url.as_str()));
    if ask.is_none() && !provider.is_empty() {
        info!(logger, "reading no notices of this cloud"; "cloud_provider" => provider);
    }
    if ask.is_none() && config.notice_file.is_none() {
        return Ok(());
    }
    let mut watcher = Watcher {
        file: config.notice_file.clone(),
        ask,
        metadata: Metadata::new(&config.metadata_url),
        forecast: Forecast::new(config),
        has_failed: false,
        logger: logger.clone(),
    };
    config.notices = Notices(Arc::new(Mutex::new(watcher.look())));
    let known = Arc::downgrade(&config.notices.0);
    std::thread::Builder::new().name("notices".to_owned()).spawn(move || {
        loop {
            std::thread::sleep(Duration::from_millis(NOTICE_POLL_MS));
            let found = watcher.look();
            let Some(known) = known.upgrade() else { return };
            *known.lock() = found;
        }
    })?;
    Ok(())
}

struct Watcher {
    file: Option<PathBuf>,
    ask: Option<Question>,
    metadata: Metadata,
    forecast: Forecast,
    has_failed: bool,
    logger: Logger,
}

impl Watcher {
    fn look(&mut self) -> Known {
        let answer = self.ask.map_or(Ok(None), |ask| ask(&self.metadata));
        match &answer {
            Ok(_) if self.has_failed => info!(self.logger, "the metadata service answers again"),
            Err(error) if !self.has_failed => {
                warn!(self.logger, "failed to ask for spot notices"; "error" => %error)
            }
            Ok(_) | Err(_) => {}
        }
        self.has_failed = answer.is_err();
        let mut known = self.forecast.update(&answer, SystemTime::now());
        known.is_due |= self.file.as_ref().is_some_and(|file| file.exists());
        known
    }
}

/// Decides from the answers of a cloud when the tasks must leave.
struct Forecast {
    /// Time that the tasks need to leave.
    lead: Duration,
    has_gpus: bool,
    has_answered: bool,
    /// When the cloud last had no notice.
    calm_at: Option<SystemTime>,
    ends_at: Option<SystemTime>,
}

impl Forecast {
    fn new(config: &WorkerConfig) -> Self {
        let lead = Duration::from_millis(config.stop_grace_ms + NOTICE_LEAD_MS);
        let has_gpus = !config.gpus.is_empty();
        Self { lead, has_gpus, has_answered: false, calm_at: None, ends_at: None }
    }

    /// After a failure, the last answer still counts.
    fn update(&mut self, answer: &Answer, now: SystemTime) -> Known {
        if let Ok(end) = answer {
            self.has_answered = true;
            self.calm_at = if end.is_none() { Some(now) } else { self.calm_at };
            self.ends_at = end.map(|end| self.time_of(end).unwrap_or(SystemTime::UNIX_EPOCH));
        }
        let is_denied = matches!(answer, Err(ureq::Error::StatusCode(401 | 403)));
        Known {
            is_due: self.ends_at.is_some_and(|end| end <= now + self.lead),
            is_refused: is_denied && !self.has_answered,
        }
    }

    /// Returns `None` if the end may come at any moment.
    fn time_of(&self, end: End) -> Option<SystemTime> {
        match end {
            End::At(time) => Some(time),
            End::Maintenance if self.has_gpus => Some(self.calm_at? + GPU_MAINTENANCE_WARNING),
            End::Maintenance | End::Now => None,
        }
    }
}

fn question(provider: &str) -> Option<Question> {
    let name = provider.to_ascii_lowercase();
    name.split(|sign: char| !sign.is_ascii_alphanumeric()).find_map(|word| match word {
        "aws" | "amazon" | "ec2" => Some(aws as Question),
        "gcp" | "google" | "googlecloud" | "gce" | "gcloud" => Some(gcp),
        "azure" | "microsoft" => Some(azure),
        _ => None,
    })
}

struct Metadata {
    agent: ureq::Agent,
    url: String,
}

impl Metadata {
    fn new(url: &str) -> Self {
        // A proxy would answer for its own machine.
        let config = ureq::Agent::config_builder().proxy(None);
        let config = config.timeout_global(Some(Duration::from_millis(NOTICE_TIMEOUT_MS))).build();
        Self { agent: config.into(), url: url.trim_end_matches('/').to_owned() }
    }

    fn get(&self, path: &str, (header, value): (&str, &str)) -> Result<String, ureq::Error> {
        self.agent
            .get(format!("{}{path}", self.url))
            .header(header, value)
            .call()?
            .body_mut()
            .read_to_string()
    }
}

/// Version 2 of the service needs a token. The path of the notice exists only after one.
fn aws(metadata: &Metadata) -> Answer {
    let request = metadata.agent.put(format!("{}/latest/api/token", metadata.url));
    let answer = request.header("X-aws-ec2-metadata-token-ttl-seconds", "60").send_empty();
    // By default, a container gets no token. Version 1 may still answer.
    let token = answer.and_then(|mut answer| answer.body_mut().read_to_string());
    let header =
        token.as_ref().map_or(("Accept", "*/*"), |token| ("X-aws-ec2-metadata-token", token));
    match metadata.get("/latest/meta-data/spot/instance-action", header) {
        Err(ureq::Error::StatusCode(404)) => Ok(None),
        answer => answer.map(|_| Some(End::Now)),
    }
}

/// A machine with GPUs also ends for the maintenance of its host.
fn gcp(metadata: &Metadata) -> Answer {
    let get = |key: &str| {
        metadata.get(&format!("/computeMetadata/v1/instance/{key}"), ("Metadata-Flavor", "Google"))
    };
    if get("preempted")?.trim() == "TRUE" {
        return Ok(Some(End::Now));
    }
    Ok(get("maintenance-event")?.starts_with("TERMINATE").then_some(End::Maintenance))
}

/// The events are those of all machines of a scale set.
fn azure(metadata: &Metadata) -> Answer {
    let get = |path: &str| metadata.get(path, ("Metadata", "true"));
    let events: Value =
        serde_json::from_str(&get("/metadata/scheduledevents?api-version=2020-07-01")?)
            .map_err(|error| ureq::Error::Io(error.into()))?;
    let is_end = |event: &&Value| {
        ["Preempt", "Terminate", "Reboot", "Redeploy"].iter().any(|it| event["EventType"] == *it)
    };
    let ends: Vec<&Value> =
        events["Events"].as_array().into_iter().flatten().filter(is_end).collect();
    if ends.is_empty() {
        return Ok(None);
    }
    let own = get("/metadata/instance/compute/name?api-version=2021-02-01&format=text")?;
    let is_ours = |event: &&Value| {
        let names = event["Resources"].as_array().into_iter().flatten().filter_map(Value::as_str);
        // Some kinds of machines have an underscore before their name.
        names.into_iter().any(|name| name.trim_start_matches('_') == own.trim())
    };
    // An event that has started has no time, which sorts first.
    let time = |event: &Value| httpdate::parse_http_date(event["NotBefore"].as_str()?).ok();
    let first = ends.into_iter().filter(is_ours).map(time).min();
    Ok(first.map(|time| time.map_or(End::Now, End::At)))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    /// Asks a stand-in. It answers a request that has the start and the header of an entry, and no
    /// other.
    fn end(provider: &str, answers: Vec<(&'static str, &'static str, &'static str)>) -> Answer {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it listens"));
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten().take(2) {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let has = |header: &str| head.iter().any(|line| line.eq_ignore_ascii_case(header));
                let found = answers
                    .iter()
                    .find(|(start, header, _)| head[0].starts_with(start) && has(header));
                let (status, body) = found.map_or((404, ""), |(.., body)| (200, *body));
                let length = body.len();
                write!(
                    stream,
                    "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: \
                                {length}\r\n\r\n{body}"
                )
                .expect("the client waits");
            }
        });
        question(provider).expect("a known cloud")(&Metadata::new(&url))
    }

    fn ask(
        provider: &str,
        answers: Vec<(&'static str, &'static str, &'static str)>,
    ) -> Option<bool> {
        end(provider, answers).ok().map(|end| end.is_some())
    }

    #[test]
    fn aws_has_a_notice_when_its_path_exists() {
        let token = ("PUT /latest/api/token", "X-aws-ec2-metadata-token-ttl-seconds: 60", "t");
        let notice =
            ("GET /latest/meta-data/spot/instance-action", "X-aws-ec2-metadata-token: t", "{}");
        let without_token = (notice.0, "Accept: */*", "{}");
        assert_eq!(
            [vec![token], vec![token, notice], vec![without_token]].map(|it| ask("aws", it)),
            [Some(false), Some(true), Some(true)]
        );
    }

    #[test]
    fn gcp_has_a_notice_for_a_preemption_but_not_for_a_migration() {
        let ask = |preempted, event| {
            let header = "Metadata-Flavor: Google";
            let prefix = "GET /computeMetadata/v1/instance/";
            ask(
                "gcp",
                vec![
                    ("GET /computeMetadata/v1/instance/preempted", header, preempted),
                    (prefix, header, event),
                ],
            )
        };
        assert_eq!(ask("TRUE", "NONE"), Some(true));
        assert_eq!(ask("FALSE", "MIGRATE_ON_HOST_MAINTENANCE"), Some(false));
        assert_eq!(ask("FALSE", "TERMINATE_ON_HOST_MAINTENANCE"), Some(true));
    }

    #[test]
    fn azure_has_a_notice_only_for_an_end_of_this_machine() {
        let ask = |events| {
            let name = ("GET /metadata/instance/compute/name", "Metadata: true", "pool_1");
            ask("azure", vec![name, ("GET /metadata/scheduledevents", "Metadata: true", events)])
        };
        assert_eq!(
            ask(r#"{"Events":[{"EventType":"Preempt","Resources":["pool_1"]}]}"#),
            Some(true)
        );
        assert_eq!(
            ask(r#"{"Events":[{"EventType":"Preempt","Resources":["pool_2"]}]}"#),
            Some(false)
        );
        assert_eq!(
            ask(r#"{"Events":[{"EventType":"Freeze","Resources":["pool_1"]}]}"#),
            Some(false)
        );
    }

    fn forecast(has_gpus: bool) -> Forecast {
        Forecast { has_gpus, ..Forecast::new(&WorkerConfig::new("a", "a", "a")) }
    }

    fn minute(number: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(60 * number)
    }

    #[test]
    fn an_event_of_azure_is_due_shortly_before_its_time_and_until_it_is_gone() {
        let name = ("GET /metadata/instance/compute/name", "Metadata: true", "a");
        let events = r#"{"Events": [
            {"EventType": "Preempt", "Resources": ["b"], "NotBefore": ""},
            {"EventType": "Redeploy", "Resources": ["a"],
             "NotBefore": "Wed, 07 Jan 1970 00:00:00 GMT"}]}"#;
        let answer = end("Azure", vec![name, ("GET /metadata/sched", "Metadata: true", events)]);
        let six_days = 6 * 24 * 60;
        let mut forecast = forecast(false);
        assert!(!forecast.update(&answer, minute(0)).is_due);
        assert!(!forecast.update(&answer, minute(six_days - 6)).is_due);
        assert!(forecast.update(&Err(ureq::Error::StatusCode(500)), minute(six_days - 5)).is_due);
        assert!(!forecast.update(&Ok(None), minute(six_days)).is_due);
    }

    #[test]
    fn a_machine_of_gcp_with_gpus_uses_most_of_the_hour_before_its_maintenance() {
        let notice = Ok(Some(End::Maintenance));
        let is_due = |has_gpus, was_calm: bool, at| {
            let mut forecast = forecast(has_gpus);
            forecast.update(if was_calm { &Ok(None) } else { &notice }, minute(0));
            forecast.update(&notice, minute(at)).is_due
        };
        assert!(!is_due(true, true, 54) && is_due(true, true, 55));
        assert!(is_due(false, true, 0), "without GPUs, a minute remains");
        assert!(is_due(true, false, 0), "the notice is of unknown age");
        assert!(question("google").is_some() && question("Google Cloud").is_some());
    }

    #[test]
    fn a_service_that_only_refuses_is_a_problem_of_the_node() {
        let refusal = Err(ureq::Error::StatusCode(401));
        let mut forecast = forecast(false);
        let notices = Notices(Arc::new(forecast.update(&refusal, minute(0)).into()));
        assert!(!notices.is_due() && notices.problem().is_some_and(|it| it.contains("hop limit")));
        forecast.update(&Ok(None), minute(1));
        assert!(!forecast.update(&refusal, minute(2)).is_refused, "one token was lost");
    }
}

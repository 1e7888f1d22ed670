//! Notices that this machine is about to disappear: a file, or the metadata service of its cloud.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use slog::{Logger, info, warn};

use crate::limits::{NOTICE_POLL_MS, NOTICE_TIMEOUT_MS};

/// Asks a cloud whether it will take the machine away.
type Question = fn(&Metadata) -> Result<bool, ureq::Error>;

/// Watches for a notice until it is dropped.
pub struct Notices {
    file: Option<PathBuf>,
    from_cloud: Arc<AtomicBool>,
}

impl Notices {
    /// Asks the metadata service at `url` if the provider is `aws`, `gcp` or `azure`.
    pub fn watch(
        file: Option<PathBuf>,
        provider: &str,
        url: &str,
        logger: &Logger,
    ) -> io::Result<Self> {
        let notices = Self { file, from_cloud: Arc::default() };
        let Some(ask) = question(provider) else { return Ok(notices) };
        let given = Arc::downgrade(&notices.from_cloud);
        let metadata = Metadata::new(url);
        let logger = logger.clone();
        std::thread::Builder::new().name("notices".to_owned()).spawn(move || {
            let mut has_failed = false;
            while let Some(given) = given.upgrade() {
                let answer = ask(&metadata);
                match &answer {
                    Ok(true) => return given.store(true, Ordering::SeqCst),
                    Ok(false) if has_failed => info!(logger, "the metadata service answers again"),
                    Err(error) if !has_failed => {
                        warn!(logger, "failed to ask for spot notices"; "error" => %error)
                    }
                    Ok(false) | Err(_) => {}
                }
                has_failed = answer.is_err();
                std::thread::sleep(Duration::from_millis(NOTICE_POLL_MS));
            }
        })?;
        Ok(notices)
    }

    /// Whether a notice has arrived.
    pub fn is_given(&self) -> bool {
        self.from_cloud.load(Ordering::SeqCst)
            || self.file.as_ref().is_some_and(|file| file.exists())
    }
}

fn question(provider: &str) -> Option<Question> {
    match provider.to_ascii_lowercase().as_str() {
        "aws" => Some(aws),
        "gcp" => Some(gcp),
        "azure" => Some(azure),
        _ => None,
    }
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
fn aws(metadata: &Metadata) -> Result<bool, ureq::Error> {
    let request = metadata.agent.put(format!("{}/latest/api/token", metadata.url));
    let answer = request.header("X-aws-ec2-metadata-token-ttl-seconds", "60").send_empty();
    // By default, a container gets no token. Version 1 may still answer.
    let token = answer.and_then(|mut answer| answer.body_mut().read_to_string());
    let header =
        token.as_ref().map_or(("Accept", "*/*"), |token| ("X-aws-ec2-metadata-token", token));
    match metadata.get("/latest/meta-data/spot/instance-action", header) {
        Err(ureq::Error::StatusCode(404)) => Ok(false),
        answer => answer.map(|_| true),
    }
}

/// A machine with GPUs also ends for the maintenance of its host.
fn gcp(metadata: &Metadata) -> Result<bool, ureq::Error> {
    let get = |key: &str| {
        metadata.get(&format!("/computeMetadata/v1/instance/{key}"), ("Metadata-Flavor", "Google"))
    };
    Ok(get("preempted")?.trim() == "TRUE" || get("maintenance-event")?.starts_with("TERMINATE"))
}

/// The events are those of all machines of a scale set.
fn azure(metadata: &Metadata) -> Result<bool, ureq::Error> {
    let get = |path: &str| metadata.get(path, ("Metadata", "true"));
    let events: Value =
        serde_json::from_str(&get("/metadata/scheduledevents?api-version=2020-07-01")?)
            .map_err(|error| ureq::Error::Io(error.into()))?;
    let is_end = |event: &&Value| {
        ["Preempt", "Terminate", "Reboot", "Redeploy"].iter().any(|it| event["EventType"] == *it)
    };
    let ends = events["Events"].as_array().into_iter().flatten().filter(is_end);
    let machines: Vec<&Value> =
        ends.filter_map(|event| event["Resources"].as_array()).flatten().collect();
    if machines.is_empty() {
        return Ok(false);
    }
    let own = get("/metadata/instance/compute/name?api-version=2021-02-01&format=text")?;
    // Some kinds of machines have an underscore before their name.
    Ok(machines
        .iter()
        .filter_map(|name| name.as_str())
        .any(|name| name.trim_start_matches('_') == own.trim()))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    /// Asks a stand-in. It answers a request that has the start and the header of an entry, and no
    /// other.
    fn ask(
        provider: &str,
        answers: Vec<(&'static str, &'static str, &'static str)>,
    ) -> Option<bool> {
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
        question(provider).expect("a known cloud")(&Metadata::new(&url)).ok()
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
}

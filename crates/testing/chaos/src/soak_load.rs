//! The load of `soak`: a key, short jobs, training jobs and a schedule. Each client works at a
//! steady pace, so that the history always has about the same size.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use raftgrid_client::{Client, ClientConfig, request_id};
use raftgrid_proto::v1::{AddRequest, JobPhase, JobSpec, Schedule};
use raftgrid_rpc::methods::KV_ADD;

use crate::calls::WriteOutcome;
use crate::cluster::wait_for;
use crate::limits::{FREQUENT_RETRY_TIMEOUT, WAIT_TIMEOUT};
use crate::load_state::{Shared, sleep_until_stop};
use crate::train::Train;

const KEY: &str = "soak";
const WRITE_PERIOD: Duration = Duration::from_millis(40);
/// So large that the databases merge their files several times in a window.
const VALUE_BYTES: usize = 8 << 10;
const JOB_PERIOD: Duration = Duration::from_secs(1);
const JOB_POLL_MS: u64 = 100;
/// Time from one training job to the next.
const TRAINING_PERIOD: Duration = Duration::from_secs(20);
const SCHEDULE: &str = "soak";

/// Keeps a loop at a fixed rate. A loop that is late catches up, so the amount of work doesn't
/// depend on the speed of the machine.
struct Pace {
    period: Duration,
    due: Instant,
}

impl Pace {
    fn new(period: Duration) -> Self {
        Self { period, due: Instant::now() }
    }

    fn wait(&mut self, shared: &Shared) {
        self.due += self.period;
        sleep_until_stop(
            shared,
            self.due.saturating_duration_since(Instant::now()).as_millis() as u64,
        );
    }
}

/// Returns a client that retries for as long as a failover may take.
pub(crate) fn client(shared: &Shared) -> Result<Client> {
    let config =
        ClientConfig { timeout: WAIT_TIMEOUT, ..ClientConfig::new(shared.endpoints.now()) };
    Client::new(config).context("failed to make a client")
}

fn short_job(name: &str) -> JobSpec {
    let mut spec = JobSpec::new();
    spec.set_name(name.to_owned());
    spec.set_field_type("command".to_owned());
    spec.set_task_data(br#"{"argv":["true"]}"#.to_vec());
    spec
}

/// Writes to a key all the time, and checks each value. The acknowledgements show how long a
/// failover takes.
pub(crate) fn write_key(shared: &Shared) -> Result<()> {
    let reader = client(shared)?;
    let mut writer = shared.caller(600)?;
    writer.attempt_timeout = FREQUENT_RETRY_TIMEOUT;
    let mut request = AddRequest { key: KEY.to_owned(), ..Default::default() };
    let mut pace = Pace::new(WRITE_PERIOD);
    while !shared.stopping() {
        let id = request_id();
        request.set_data(id.as_bytes().iter().copied().cycle().take(VALUE_BYTES).collect());
        request.set_request_id(id);
        let invoked = shared.record.now();
        wait_for("a write to be acknowledged", || match writer.write(&KV_ADD, &request) {
            WriteOutcome::Done(_) => Some(Ok(())),
            WriteOutcome::Refused(error) => Some(Err(error)),
            WriteOutcome::Unknown => None,
        })??;
        shared.record.ack(invoked);
        let found = reader.kv_get(KEY).context("failed to read the key")?;
        if found.map(|(value, _)| value).as_deref() != Some(request.get_data()) {
            bail!("an acknowledged write to the key {KEY} is lost: {}", request.get_request_id());
        }
        pace.wait(shared);
    }
    Ok(())
}

/// Runs short jobs, one after another. Deletes half of them.
pub(crate) fn run_jobs(shared: &Shared) -> Result<()> {
    let client = client(shared)?;
    let mut pace = Pace::new(JOB_PERIOD);
    for number in 0u64.. {
        if shared.stopping() {
            break;
        }
        let name = format!("short-{number}");
        client
            .submit_job(short_job(&name))
            .with_context(|| format!("failed to submit the job {name}"))?;
        let phase = wait_for(&format!("the job {name} to end"), || {
            std::thread::sleep(Duration::from_millis(JOB_POLL_MS));
            let phase = client.get_job(&name).map(|found| found.get_job().phase);
            (!matches!(phase, Ok(JobPhase::JOB_INIT | JobPhase::JOB_RUNNING))).then_some(phase)
        })?;
        if phase.with_context(|| format!("the job {name} was acknowledged"))?
            != JobPhase::JOB_COMPLETED
        {
            bail!("the job {name} failed");
        }
        if number % 2 == 0 {
            client.remove_job(&name).with_context(|| format!("failed to delete the job {name}"))?;
        }
        pace.wait(shared);
    }
    Ok(())
}

/// Runs training jobs, one after another, and checks their audits.
pub(crate) fn run_trainings(shared: &Shared, train: &Train) -> Result<()> {
    let mut jobs = 0u64;
    let mut accepted = 0;
    let mut pace = Pace::new(TRAINING_PERIOD);
    while !shared.stopping() {
        let name = format!("train-{jobs}");
        train.submit(&name, &shared.endpoints.now())?;
        accepted += train.finish(&name, &shared.endpoints.now())?;
        jobs += 1;
        pace.wait(shared);
    }
    println!("{jobs} training jobs: {accepted} gradients accepted, none lost, none duplicated");
    Ok(())
}

/// Makes a schedule that runs a short job every minute.
pub(crate) fn put_schedule(client: &Client) -> Result<()> {
    let mut schedule = Schedule::new();
    schedule.set_schedule_id(SCHEDULE.to_owned());
    schedule.set_cron("* * * * *".to_owned());
    schedule.set_job(short_job(""));
    client.put_schedule(schedule).map(drop).context("failed to make a schedule")
}

/// Checks that the schedule ran. `after` is the time since it was made. A run is skipped if the
/// earlier one hasn't ended.
pub(crate) fn check_schedule(client: &Client, after: Duration) -> Result<()> {
    let schedule = client.get_schedule(SCHEDULE).context("the schedule is lost")?;
    if schedule.fired < after.as_secs() / 60 / 2 {
        bail!(
            "the schedule ran only {} times in {} s: {schedule:?}",
            schedule.fired,
            after.as_secs()
        );
    }
    Ok(())
}

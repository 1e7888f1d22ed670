//! The worker makes a gradient from the values that a trainer has copied (decision 0089).

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::{Child, Command, Stdio};

use raftgrid_aggregation::{Dtype, Layout, TensorSpec};

use super::*;

const ROUND: u64 = 4;

fn file_of(values: &[f32]) -> Vec<u8> {
    let spec = TensorSpec { name: "w".to_owned(), dtype: Dtype::F32, shape: vec![values.len()] };
    let data: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
    Layout::new(vec![spec]).unwrap().write_concatenated(&data).unwrap()
}

fn fixture_with_model(values: &[f32]) -> Fixture {
    let fixture = fixture();
    fixture.announce(ROUND, &file_of(values));
    fixture.control_plane.change(|script| script.model = file_of(values));
    fixture
}

fn subtracted() -> RawGradient {
    RawGradient { bits: 32, is_subtracted: true, ..RawGradient::default() }
}

fn stream_of(values: &[f32], raw: RawGradient) -> Vec<GradientChunk> {
    let mut chunks = gradient(&file_of(values));
    chunks[0].clear_digest();
    chunks[0].set_raw(raw);
    chunks
}

fn sent(fixture: &Fixture) -> Vec<Vec<u8>> {
    fixture.control_plane.change(|script| {
        assert!(script.gradients.iter().all(|(head, _)| !head.has_raw()));
        script.gradients.iter().map(|(_, body)| body.clone()).collect()
    })
}

/// A process that has a token, and a buffer as its standard error.
struct Trainer {
    process: Child,
    buffer: File,
}

impl Trainer {
    fn start(token: &str) -> Self {
        let buffer = sealed::create().expect("this kernel has memfd");
        let mut process = Command::new("sh")
            .args(["-c", "echo; read line"])
            .env("RAFTGRID_TOKEN", token)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(buffer.try_clone().unwrap())
            .spawn()
            .expect("there is a shell");
        process.stdout.take().unwrap().read_exact(&mut [0]).expect("it has started");
        Self { process, buffer }
    }

    /// Returns the chunk that describes the copy.
    fn copy(&self, values: &[f32]) -> GradientChunk {
        self.buffer.write_all_at(&file_of(values), 0).unwrap();
        GradientChunk { data: Vec::new(), ..stream_of(values, subtracted()).remove(0) }
    }

    fn push(&self, fixture: &Fixture, head: GradientChunk) -> grpcio::Result<Ack> {
        let location = format!("{} 2 {}", self.process.id(), self.buffer.metadata().unwrap().ino());
        send(&fixture.client, vec![head], with_file("secret", &location))
    }
}

impl Drop for Trainer {
    fn drop(&mut self) {
        self.process.wait().expect("it ends with its input");
    }
}

#[test]
fn the_values_at_the_start_of_a_buffer_are_subtracted_from_the_model() {
    let fixture = fixture_with_model(&[5.0, 7.0]);
    let trainer = Trainer::start("secret");
    trainer.copy(&[9.0; 100]);
    let ack = trainer.push(&fixture, trainer.copy(&[1.0, 2.0])).expect("accepted");
    assert_eq!(sent(&fixture), [file_of(&[4.0, 5.0])]);
    assert_eq!(ack.digest, blake3(&file_of(&[4.0, 5.0])));
}

#[test]
fn only_the_caller_s_own_buffer_is_read_and_only_for_raw_values() {
    let fixture = fixture_with_model(&[5.0, 7.0]);
    let other = Trainer::start("of another task");
    let foreign = status_of(other.push(&fixture, other.copy(&[1.0, 2.0])));
    assert_eq!(reason(&foreign), FailureReason::REASON_FILE_NOT_READABLE);
    let trainer = Trainer::start("secret");
    let head = trainer.copy(&[1.0, 2.0]);
    for wrong in [
        GradientChunk { raw: None.into(), ..head.clone() },
        GradientChunk { total_bytes: head.total_bytes + 1, ..head.clone() },
        GradientChunk { data: vec![1], ..head },
    ] {
        let status = status_of(trainer.push(&fixture, wrong));
        assert_eq!(status.code(), RpcStatusCode::INVALID_ARGUMENT, "{}", status.message());
    }
    assert!(sent(&fixture).is_empty());
}

#[test]
fn a_replay_gets_the_digest_of_its_gradient_and_sends_nothing() {
    let fixture = fixture_with_model(&[5.0, 7.0]);
    let raw = RawGradient { is_replay: true, ..subtracted() };
    let ack = fixture.send(stream_of(&[1.0, 2.0], raw)).expect("answered");
    assert_eq!(ack.digest, blake3(&file_of(&[4.0, 5.0])));
    assert!(!ack.success && sent(&fixture).is_empty() && fixture.acks().is_empty());
}

#[test]
fn values_that_are_too_large_for_their_bits_are_rejected_and_never_sent() {
    let fixture = fixture_with_model(&[f32::MAX, 7.0]);
    let four_bits = RawGradient { bits: 4, ..subtracted() };
    let ack = fixture.send(stream_of(&[1.0, 2.0], four_bits)).expect("answered");
    assert_eq!((ack.outcome, ack.success), (AckOutcome::ACK_REJECTED, false));
    assert!(ack.reason.contains("`w`"), "{}", ack.reason);
    assert!(sent(&fixture).is_empty());
}

#[test]
fn values_of_another_shape_go_to_the_replicas_which_record_their_rejection() {
    let fixture = fixture_with_model(&[5.0, 7.0]);
    fixture.send(stream_of(&[1.0], subtracted())).expect("answered");
    assert_eq!(sent(&fixture), [file_of(&[1.0])]);
}

#[test]
fn a_slow_trainer_keeps_its_model_when_the_cache_drops_it() {
    let fixture = fixture_with_model(&[5.0, 7.0]);
    fixture.model(ROUND, 0).expect("streamed");
    let newer = file_of(&[0.0, 0.0]);
    fixture.control_plane.change(|script| script.model = newer.clone());
    let other = TaskFacts { job_id: fixture.task.job_id.clone(), ..TaskFacts::default() };
    fixture.table.insert("other".to_owned(), Arc::new(TaskContext::from(other)));
    for version in ROUND + 1..ROUND + 4 {
        let request = ModelRequest { version, version_given: true, ..Default::default() };
        let stream =
            fixture.client.server_streaming(&GET_MODEL.method, &request, with_token("other"));
        block_on(stream.unwrap().try_collect::<Vec<_>>()).expect("streamed");
    }
    // Without its own, the worker would ask the cluster for the model until this call ends.
    fixture.send(stream_of(&[1.0, 2.0], subtracted())).expect("accepted");
    assert_eq!(sent(&fixture), [file_of(&[4.0, 5.0])]);
}

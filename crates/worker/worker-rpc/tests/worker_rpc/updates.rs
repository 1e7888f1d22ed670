//! The worker computes the next model from an update, instead of fetching all of it.

use super::*;
use raftgrid_aggregation::slices::{hash_of, update_digest};
use raftgrid_rpc::sink::OpenStream;

/// Returns the canonical file of a tensor with one value.
fn tensor(name: &str, value: f32) -> Vec<u8> {
    let json = format!(r#"{{"{name}":{{"dtype":"F32","shape":[1],"data_offsets":[0,4]}}}}"#);
    let header = format!("{json:width$}", width = json.len().next_multiple_of(8));
    [&(header.len() as u64).to_le_bytes(), header.as_bytes(), &value.to_le_bytes()].concat()
}

/// Returns a model of a job that starts with 0, if each update is 1. The velocity is 1, 1.5, 1.75,
/// …
fn model_after(updates: u64) -> Vec<u8> {
    tensor(
        "w",
        (1..=updates as i32).fold(0.0, |model, update| model - (2.0 - 0.5_f32.powi(update - 1))),
    )
}

/// Returns what a replica says about the update that makes this version. The ledger has the hash
/// of the update, and none of the model.
fn head_of_update(version: u64) -> ModelChunk {
    let piece = SlicePiece {
        encoding: PieceEncoding::PIECE_F32,
        values: 1.0_f32.to_le_bytes().to_vec(),
        ..SlicePiece::default()
    };
    let slice = Slice { pieces: vec![piece].into(), ..Slice::default() };
    ModelChunk {
        base_model_id: model_id(&model_after(version - 1)),
        model_id: model_id(&model_after(version)),
        update_digest: update_digest(&[hash_of(&slice)]).to_vec(),
        ..ModelChunk::default()
    }
}

/// Lets the process of the task API offer the model `first`.
fn offer_first(fixture: Fixture, first: &[u8]) -> Fixture {
    let (mut sender, receiver) =
        fixture.client.open_upload(&INIT_MODEL.method, with_token("secret")).expect("open");
    for (offset, data, crc32c) in chunks(first, 0) {
        let chunk =
            InitModelChunk { offset, data: data.to_vec(), crc32c, ..InitModelChunk::default() };
        block_on(sender.send((chunk, WriteFlags::default()))).expect("open");
    }
    block_on(sender.close()).expect("open");
    assert!(block_on(receiver).expect("acknowledged").get_success());
    let updates = (1..=12).map(|version| (version, (tensor("w", 1.0), head_of_update(version))));
    fixture.control_plane.change(|script| script.updates = updates.collect());
    fixture
}

/// Gets a version that must have the bytes of `model`. Returns the requests that this caused.
fn requests_for(fixture: &Fixture, version: u64, model: &[u8]) -> Vec<(ModelPart, u64)> {
    fixture.announce(version, model);
    let got: Vec<u8> =
        fixture.model(version, 0).expect("streamed").into_iter().flat_map(|it| it.data).collect();
    assert!(got == model, "version {version} has other bytes");
    fixture.control_plane.change(|script| std::mem::take(&mut script.model_requests))
}

#[test]
fn a_worker_computes_models_from_updates_unless_it_is_far_behind() {
    let fixture = offer_first(fixture(), &model_after(0));
    assert_eq!(
        requests_for(&fixture, 0, &model_after(0)),
        [],
        "the worker has kept the first model"
    );
    assert_eq!(requests_for(&fixture, 1, &model_after(1)), [(UPDATE, 1)]);
    assert_eq!(requests_for(&fixture, 4, &model_after(4)), [(UPDATE, 2), (UPDATE, 3), (UPDATE, 4)]);
    fixture.control_plane.change(|script| {
        script.model = model_after(8);
        script.state = tensor("momentum/w", 2.0 - 0.5_f32.powi(7));
    });
    assert_eq!(requests_for(&fixture, 8, &model_after(8)), [(MODEL, 8)]);
    assert_eq!(requests_for(&fixture, 9, &model_after(9)), [(UPDATE, 9), (STATE, 8)]);
    assert_eq!(requests_for(&fixture, 10, &model_after(10)), [(UPDATE, 10)]);
}

#[test]
fn a_first_model_that_was_not_compared_is_not_kept() {
    let fixture = fixture();
    let of_job = vec![1; 4_000];
    let answer = Ack { reason: "not compared".to_owned(), ..ack(AckOutcome::ACK_DUPLICATE, true) };
    fixture.control_plane.change(|script| {
        script.answers.push_back(Ok(answer));
        script.model = of_job.clone();
    });
    let fixture = offer_first(fixture, &bytes(4_000));
    assert_eq!(requests_for(&fixture, 0, &of_job), [(MODEL, 0)]);
}

#[test]
fn the_whole_model_is_fetched_if_an_update_is_missing_or_gives_other_bytes() {
    for update in [None, Some(tensor("w", 2.0)), Some(tensor("other", 1.0))] {
        let fixture = offer_first(fixture(), &model_after(0));
        fixture.control_plane.change(|script| {
            script.model = model_after(1);
            script.updates =
                update.map(|update| (1, (update, head_of_update(1)))).into_iter().collect();
        });
        assert_eq!(requests_for(&fixture, 1, &model_after(1)), [(UPDATE, 1), (MODEL, 1)]);
    }
}

#[test]
fn the_whole_model_is_fetched_if_the_computed_one_is_not_the_confirmed_one() {
    let fixture = offer_first(fixture(), &model_after(0));
    let confirmed = tensor("w", 7.0);
    fixture.control_plane.change(|script| {
        let (_, head) = script.updates.get_mut(&1).expect("it has updates");
        head.model_id = model_id(&confirmed);
        head.model_blake3 = blake3(&confirmed);
        script.model = confirmed.clone();
    });
    assert_eq!(requests_for(&fixture, 1, &confirmed), [(UPDATE, 1), (MODEL, 1)]);
}

#[test]
fn a_gradient_names_the_model_that_its_process_has_got() {
    let fixture = offer_first(fixture(), &model_after(0));
    requests_for(&fixture, 3, &model_after(3));
    requests_for(&fixture, 4, &model_after(4));
    fixture.send(gradient(&tensor("w", 1.0))).expect("acknowledged");
    let named = fixture.control_plane.change(|script| script.gradients[0].0.model_blake3.clone());
    assert_eq!(named, blake3(&model_after(4)));
}

#[test]
fn a_final_model_of_a_lost_history_is_not_served() {
    let fixture = fixture();
    // No step announces the final model. After a restore, the job computes another one.
    for model in [tensor("w", 1.0), tensor("w", 2.0)] {
        fixture.control_plane.change(|script| script.model = model.clone());
        assert_eq!(fixture.model(5, 0).expect("streamed")[0].data, model);
    }
}

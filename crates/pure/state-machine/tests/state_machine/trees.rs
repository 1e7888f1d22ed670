//! Trees: their chunks, who holds them, and who may read them.

use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::limits::{LEASED_HOLD_MS, USER_HOLD_MS};
use raftgrid_state_machine::{CLUSTER_VERSION, force_new_cluster, views};

use crate::common::*;

fn world() -> World {
    let mut world = World::with_nodes();
    let version = SetClusterVersion { version: CLUSTER_VERSION, ..Default::default() };
    world.ok(Kind::set_cluster_version(version));
    world
}

/// A user, or an attempt of that user's task.
#[derive(Clone)]
struct Writer(&'static str, Holder);

fn user(principal: &'static str) -> Writer {
    Writer(principal, Holder::new())
}

fn attempt(world: &mut World, task_id: &str) -> Writer {
    let lease_epoch = world.running(task_id, |_| {});
    Writer("", Holder { task_id: task_id.into(), lease_epoch, ..Holder::default() })
}

impl Writer {
    fn begin(&self, world: &mut World, text: &str, chunk: ChunkUse) -> CommandReply {
        let begin = BeginArtifact {
            blake3: sha(text),
            total_bytes: 100,
            placement: vec![1, 2],
            expires_ms: world.now_ms + 1_000,
            chunk: Some(ChunkUse { holder: Some(self.1.clone()).into(), ..chunk }).into(),
            ..BeginArtifact::default()
        };
        world.run_as(self.0, "", Kind::begin_artifact(begin))
    }

    fn store(&self, world: &mut World, text: &str, chunk: ChunkUse) -> u64 {
        let begun = self.begin(world, text, chunk);
        if begun.outcome != Outcome::EXISTING {
            let stored = [1, 2].map(|node| world.ok(fragment(begun.number, node, text)).number);
            assert_eq!(stored, [0, 1], "the last receipt commits it");
        }
        begun.number
    }

    fn chunk(&self, world: &mut World, text: &str) -> u64 {
        self.store(world, text, ChunkUse::new())
    }

    fn commit(&self, world: &mut World, name: &str, chunks: &[u64]) -> CommandReply {
        let text = format!("root {chunks:?}");
        let root = self.store(world, &text, ChunkUse { is_root: true, ..page(chunks) });
        let commit = CommitTree {
            root,
            holder: Some(self.1.clone()).into(),
            kind: "folder".into(),
            name: name.into(),
            tree_digest: sha(&text),
            ..CommitTree::default()
        };
        world.run_as(self.0, "", Kind::commit_tree(commit))
    }
}

fn page(chunks: &[u64]) -> ChunkUse {
    ChunkUse { references: chunks.to_vec(), ..ChunkUse::default() }
}

fn fragment(artifact_id: u64, node_id: u64, text: &str) -> Kind {
    let receipt = Some(Receipt { node_id, digest: sha(text), ..Receipt::default() }).into();
    Kind::add_fragment(AddFragment { artifact_id, receipt, ..AddFragment::default() })
}

fn remove(artifact: &str) -> Kind {
    Kind::remove_artifact(RemoveArtifact { artifact: artifact.into(), ..Default::default() })
}

fn live(world: &World) -> Vec<u64> {
    let mut ids = Vec::new();
    views::artifact_rows(&world.rows, |row| {
        ids.extend((row.state != ArtifactState::ARTIFACT_DELETING).then_some(row.artifact_id));
        true
    })
    .expect("readable");
    ids
}

#[test]
fn a_chunk_is_stored_once_for_each_user_and_a_begun_one_is_continued() {
    let world = &mut world();
    let begun = user(ANNA).begin(world, "x", ChunkUse::new()).number;
    world.ok(fragment(begun, 1, "x"));
    assert_eq!(user(ANNA).begin(world, "x", ChunkUse::new()).number, begun);
    world.must(fragment(begun, 3, "x"), Outcome::PRECONDITION);
    world.must(fragment(begun, 2, "other bytes"), Outcome::MISMATCH);
    assert_eq!(world.ok(fragment(begun, 2, "x")).number, 1);
    assert_eq!(user(ANNA).chunk(world, "x"), begun);
    assert_ne!(user("a/carl").chunk(world, "x"), begun);
}

#[test]
fn a_chunk_goes_with_its_last_tree() {
    let world = &mut world();
    let anna = user(ANNA);
    let [own, common] = ["own", "common"].map(|text| anna.chunk(world, text));
    let first_page = anna.store(world, "page", page(&[own, common]));
    anna.commit(world, "data", &[first_page]);
    let second = anna.commit(world, "data", &[common]);
    assert_eq!((second.outcome, second.number), (Outcome::OK, 2));
    let again = anna.commit(world, "data", &[common]);
    assert_eq!((again.outcome, &again.id), (Outcome::EXISTING, &second.id));
    world.must(remove(&common.to_string()), Outcome::PRECONDITION);

    world.ok(remove("data@1"));
    assert_eq!(live(world), [common, second.id.parse().unwrap()]);
    world.ok(remove("data"));
    assert_eq!(live(world), [0_u64; 0]);
}

#[test]
fn the_leader_deletes_the_pages_of_a_large_tree() {
    let world = &mut world();
    let anna = user(ANNA);
    let pages = Vec::from_iter((0..10).map(|number| {
        let chunk = anna.chunk(world, &format!("chunk {number}"));
        anna.store(world, &format!("page {number}"), page(&[chunk]))
    }));
    anna.commit(world, "data", &pages);
    world.ok(remove("data"));
    let left = Vec::from_iter(live(world).into_iter().filter(|id| pages.contains(id)));
    assert_eq!(left.len(), 6);
    left.iter().for_each(|id| drop(world.ok(delete_artifact(*id, false))));
    assert_eq!(live(world), [0_u64; 0]);
}

#[test]
fn a_deep_chain_of_pages_is_deleted_in_short_steps() {
    let world = &mut world();
    let anna = user(ANNA);
    let mut top = anna.chunk(world, "chunk");
    for level in 0..10 {
        top = anna.store(world, &format!("page {level}"), page(&[top]));
    }
    anna.commit(world, "data", &[top]);
    world.ok(remove("data"));
    for left in [7, 2] {
        let ids = live(world);
        assert_eq!(ids.len(), left);
        world.ok(delete_artifact(ids[left - 1], false));
    }
    assert_eq!(live(world), [0_u64; 0]);
}

#[test]
fn a_tree_cannot_claim_a_size_that_overflows_sums() {
    let world = &mut world();
    let root = user(ANNA).store(world, "root", ChunkUse { is_root: true, ..page(&[]) });
    let commit = CommitTree {
        root,
        kind: "folder".into(),
        tree_bytes: u64::MAX,
        tree_digest: sha("root"),
        ..CommitTree::default()
    };
    world.must_as(ANNA, Kind::commit_tree(commit), Outcome::INVALID);
}

#[test]
fn a_restored_cluster_frees_the_chunks_of_an_unfinished_page() {
    let world = &mut world();
    let anna = user(ANNA);
    let chunk = anna.chunk(world, "chunk");
    let begun = anna.begin(world, "page", page(&[chunk])).number;
    let members = [MemberRow { node_id: 7, ..MemberRow::default() }];
    let changes = force_new_cluster::replace_members(&world.rows, &members, &|_| vec![7]).unwrap();
    world.rows.write(&changes);
    world.now_ms += USER_HOLD_MS + 1_000;
    for id in [begun, chunk] {
        world.ok(delete_artifact(id, false));
    }
    assert_eq!(live(world), [0_u64; 0]);
}

#[test]
fn a_writer_holds_its_chunks_for_its_lease_or_for_a_day() {
    let world = &mut world();
    let task = attempt(world, "t");
    let leased = task.chunk(world, "leased");
    let pushed = user(ANNA).chunk(world, "pushed");
    world.now_ms += LEASED_HOLD_MS + 1_000;
    for id in [leased, pushed] {
        world.must(delete_artifact(id, false), Outcome::PRECONDITION);
    }
    world.ok(expire("t", task.1.lease_epoch));
    assert_eq!(task.begin(world, "late", ChunkUse::new()).outcome, Outcome::STALE_LEASE);
    world.now_ms += USER_HOLD_MS;
    for id in [leased, pushed] {
        world.ok(delete_artifact(id, false));
    }
    assert_eq!(live(world), [0_u64; 0]);
}

#[test]
fn a_commit_deletes_the_chunks_that_its_holder_did_not_use() {
    let world = &mut world();
    let task = attempt(world, "t");
    let [used, _] = ["used", "unused"].map(|text| task.chunk(world, text));
    let states = Writer("", Holder { purpose: HoldPurpose::HOLD_STATES, ..task.1.clone() });
    let of_state = states.chunk(world, "state");
    let tree = task.commit(world, "out", &[used]).id.parse().unwrap();
    assert_eq!(live(world), [used, of_state, tree]);
}

#[test]
fn the_newest_snapshot_stays_while_its_task_runs() {
    let world = &mut world();
    let epoch = world.running("t", |it| it.mut_checkpoints().path = "out".into());
    let task = Writer("", Holder { task_id: "t".into(), lease_epoch: epoch, ..Holder::default() });
    let update = |kind| {
        let update = Some(CheckpointUpdate { kind: Some(kind), ..Default::default() }).into();
        let task_id = "t".into();
        Kind::update_checkpoints(UpdateCheckpoints { task_id, epoch, update, ..Default::default() })
    };
    world.ok(update(CheckpointUpdate_oneof_kind::begin(true)));
    for text in ["first", "second"] {
        let root = task.store(world, text, ChunkUse { is_root: true, ..page(&[]) });
        let commit =
            SnapshotCommit { manifest_artifact: root, is_tree: true, ..Default::default() };
        world.ok(update(CheckpointUpdate_oneof_kind::commit(commit)));
    }
    world.must(remove("t/checkpoints@2"), Outcome::PRECONDITION);
    world.ok(remove("t/checkpoints@1"));
    world.ok(expire("t", epoch));
    world.ok(remove("t/checkpoints@2"));
}

#[test]
fn a_page_keeps_no_chunk_that_its_writer_cannot_read() {
    let world = &mut world();
    let open = user(ANNA).chunk(world, "open");
    let private = user(ANNA).store(world, "secret", ChunkUse { is_private: true, ..page(&[]) });
    let mut outcome = |who, chunk| user(who).begin(world, "page", page(&[chunk])).outcome;
    assert_eq!(outcome(BEN, open), Outcome::NOT_FOUND);
    assert_eq!(outcome("a/carl", private), Outcome::NOT_FOUND);
    assert_eq!(outcome("a/carl", open), Outcome::OK);
}

#[test]
fn another_group_reads_a_shared_name_with_its_chunks_and_nothing_else() {
    let world = &mut world();
    let anna = user(ANNA);
    let [inside, outside] = ["inside", "outside"].map(|text| anna.chunk(world, text));
    let shared_page = anna.store(world, "page", page(&[inside]));
    let tree = anna.commit(world, "data", &[shared_page]).id.parse().unwrap();
    anna.commit(world, "other", &[outside]);
    let readable = |world: &World| {
        [tree, inside, outside].map(|id| views::is_shared_with(&world.rows, id, "b").unwrap())
    };
    let share = |add: &[&str], remove: &[&str]| {
        let [add, remove] = [add, remove].map(|it| it.iter().map(ToString::to_string).collect());
        Kind::share_artifact(ShareArtifact {
            name: "data".into(),
            add,
            remove,
            ..Default::default()
        })
    };
    let of_ben =
        |kind| Command { confined: true, ..raftgrid_state_machine::command_for(BEN, "", kind) };
    world.must_send(of_ben(share(&["b"], &[])), Outcome::OTHER_GROUP);
    world.ok_as(ANNA, share(&["b"], &[]));
    assert_eq!(readable(world), [true, true, false]);
    world.must_send(of_ben(remove("data")), Outcome::OTHER_GROUP);
    world.ok_as(ANNA, share(&[], &["b"]));
    assert_eq!(readable(world), [false; 3]);
}

#[test]
fn only_the_members_of_an_attempt_learn_its_ports() {
    let world = &mut world();
    world.ok(submit_job(gang_spec("job", 2, 2)));
    let [first, second] = [0, 1].map(|index| member("job", index));
    world.ok(assign(&[(&first, "node-a"), (&second, "node-b")]));
    let lease_epoch = world.row(&first).open_epoch;
    let port = Some(SlicePort { token: "secret".into(), ..SlicePort::default() }).into();
    let meet = MeetPeers { task_id: second, lease_epoch, port, ..MeetPeers::default() };
    world.ok(Kind::meet_peers(meet));
    let stranger = world.running("stranger", |_| {});
    let ranks = |task_id: &str, epoch| {
        Vec::from_iter(views::peers(&world.rows, task_id, epoch).unwrap().iter().map(|it| it.rank))
    };
    assert_eq!(ranks(&first, lease_epoch), [1]);
    assert!(ranks("stranger", stranger).is_empty() && ranks("stranger", lease_epoch).is_empty());
}

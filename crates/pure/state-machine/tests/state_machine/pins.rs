//! The first attempt of a job decides what its image and its requirements mean.

use crate::common::*;
use raftgrid_proto::pins::IMAGE;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

#[test]
fn the_first_value_counts_for_all_trainers_and_is_in_the_audit() {
    let mut world = World::with_nodes();
    let epochs = world.training("job", |_| ());
    let mut pin = |worker: u32, epoch: u64, value: &str| {
        let label =
            Label { key: format!("{IMAGE}debian"), value: value.into(), ..Label::default() };
        let pin = Pin {
            task_id: trainer("job", worker),
            epoch,
            pin: Some(label).into(),
            ..Pin::default()
        };
        let reply = world.run(Kind::pin(pin));
        (reply.outcome == Outcome::OK).then(|| String::from_utf8(reply.data).expect("text"))
    };
    assert_eq!(pin(0, epochs[0], "").as_deref(), Some(""));
    assert_eq!(pin(0, epochs[0] + 99, "debian@stale"), None);
    assert_eq!(pin(0, epochs[0], "debian@1").as_deref(), Some("debian@1"));
    assert_eq!(pin(1, epochs[1], "debian@2").as_deref(), Some("debian@1"));
    assert!(world.audit("job").environments.concat().contains("debian@1"));
}

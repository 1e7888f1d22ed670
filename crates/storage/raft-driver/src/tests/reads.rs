//! Which members a leader asks to confirm a read.

use super::commit::Group;
use crate::types::NodeId;

/// Passes the leader's messages to the members in `answering`, in that order, and their responses
/// back. Returns the receivers, and the number of reads that were served.
fn exchange(group: &mut Group, answering: &[NodeId]) -> (Vec<NodeId>, usize) {
    let messages = group.drain(1);
    let mut served = 0;
    for node in answering {
        messages
            .iter()
            .filter(|message| message.to == *node)
            .for_each(|message| group.core(*node).step(message));
        for response in group.drain(*node) {
            group.core(1).step(&response);
            served += group.core(1).drain().expect("memory does not fail").reads.len();
        }
    }
    let mut receivers: Vec<NodeId> = messages.iter().map(|message| message.to).collect();
    receivers.sort_unstable();
    (receivers, served)
}

fn read(group: &mut Group, ticket: u64, answering: &[NodeId]) -> (Vec<NodeId>, usize) {
    group.core(1).confirm_leadership(ticket);
    exchange(group, answering)
}

#[test]
fn within_a_tick_only_the_fastest_quorum_is_asked() {
    let mut group = Group::new();
    assert_eq!(read(&mut group, 1, &[3, 2]), (vec![2, 3], 1));
    assert_eq!(read(&mut group, 2, &[2, 3]), (vec![3], 1));
    group.core(1).tick();
    assert_eq!(read(&mut group, 3, &[2, 3]), (vec![2, 3], 1));
    assert_eq!(read(&mut group, 4, &[3, 2]), (vec![2], 1));
}

#[test]
fn a_read_survives_the_failure_of_the_member_that_was_asked() {
    let mut group = Group::new();
    read(&mut group, 1, &[3, 2]);
    assert_eq!(read(&mut group, 2, &[2]), (vec![3], 0));
    let mut after_tick = || {
        group.core(1).tick();
        exchange(&mut group, &[2]).1
    };
    assert_eq!(
        (0..10).map(|_| after_tick()).sum::<usize>(),
        1,
        "the next heartbeat repeats the round"
    );
}

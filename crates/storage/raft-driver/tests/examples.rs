//! Runs the examples as tests.

#[allow(dead_code, reason = "only cargo calls its main")]
#[path = "../examples/counter.rs"]
mod counter;

#[test]
fn the_counter_continues_when_its_leader_stops() {
    assert_eq!(counter::run().expect("two of three replicas are a quorum"), 6);
}

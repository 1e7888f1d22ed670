//! Runs the examples as tests.

#[allow(dead_code, reason = "only cargo calls its main")]
#[path = "../examples/durable_counter.rs"]
mod counter;

#[test]
fn the_counter_keeps_its_value_over_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    assert_eq!(counter::run(dir.path(), &[1, 2, 3]).expect("it counts"), 6);
    assert_eq!(counter::run(dir.path(), &[4]).expect("it continues"), 10);
}

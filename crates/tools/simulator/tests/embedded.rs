//! The simulation of embedders finds nothing in a correct state machine, and finds the usual
//! mistakes.

mod common;

use std::cell::Cell;
use std::time::Duration;

use raftgrid_embed_core::{State, StateMachine};
use raftgrid_simulator::embedded::{Report, Simulation};

const CORRECT: u8 = 0;
const REPLY_FROM_GLOBAL: u8 = 1;
const VALUE_FROM_GLOBAL: u8 = 2;
const PANICS: u8 = 3;

thread_local! {
    static APPLIED: Cell<u64> = const { Cell::new(0) };
}

/// Adds to one of eight counters, and deletes those that pass 100.
struct Counters<const MISTAKE: u8>;

impl<const MISTAKE: u8> StateMachine for Counters<MISTAKE> {
    type Command = (u64, u64);
    type Reply = (u64, usize);
    type Value = u64;

    fn apply(state: &mut State<u64>, (counter, amount): (u64, u64)) -> (u64, usize) {
        let key = counter.to_string();
        let global = APPLIED.replace(APPLIED.get() + 1);
        let sum = state.get(&key).unwrap_or(0) + amount;
        assert!(MISTAKE != PANICS || amount != 7, "seven is unlucky");
        match MISTAKE {
            VALUE_FROM_GLOBAL => {
                state.put(&key, &global);
                return (0, 0);
            }
            _ if sum > 100 => state.delete(&key),
            _ => state.put(&key, &sum),
        }
        (if MISTAKE == REPLY_FROM_GLOBAL { global } else { sum }, state.range(.., 5).len())
    }
}

fn simulation<const MISTAKE: u8>() -> Simulation<Counters<MISTAKE>> {
    Simulation::new(|rng| (rng.below(8), rng.below(30)))
}

#[test]
fn a_correct_state_machine_survives_every_kind_of_fault() {
    let simulation = simulation::<CORRECT>();
    let reports: Vec<Report> =
        common::seeds(30).map(|seed| simulation.run(seed).unwrap()).collect();
    let mean = |count: fn(&Report) -> u64| {
        reports.iter().map(count).sum::<u64>() as f64 / reports.len() as f64
    };
    let means = [
        mean(|it| it.commands),
        mean(|it| it.reads),
        mean(|it| it.crashes),
        mean(|it| it.snapshots),
    ];
    let changes = mean(|it| it.membership_changes);
    println!(
        "in the mean: commands, reads, crashes and snapshots {means:?}; {changes} changes of \
         membership"
    );
    assert!(
        means.iter().zip([100.0, 60.0, 4.0, 1.0]).all(|(mean, least)| *mean >= least)
            && changes >= 1.0
    );
    assert_eq!(simulation.run(common::seeds(1).start).unwrap(), reports[0], "a seed repeats");
}

/// Keeps the deadline of each of eight leases, and counts those that have expired.
struct Leases;

impl StateMachine for Leases {
    /// The lease, and its length in milliseconds. 0 ends it.
    type Command = (u64, u64);
    type Reply = ();
    type Value = Duration;

    fn apply(state: &mut State<Duration>, (lease, length_ms): (u64, u64)) {
        let key = lease.to_string();
        let length = Duration::from_millis(length_ms);
        if length.is_zero() {
            state.delete(&key);
            state.cancel_timer(&key);
        } else {
            state.put(&key, &(state.time() + length));
            state.set_timer(&key, length);
        }
    }

    fn on_timer(state: &mut State<Duration>, key: &str) {
        assert!(state.get(key).expect("a timer fires once") <= state.time(), "it fires early");
        state.delete(key);
        APPLIED.set(APPLIED.get() + 1);
    }
}

#[test]
fn timers_fire_once_and_neither_early_nor_after_a_later_command() {
    let simulation = Simulation::<Leases>::new(|rng| (rng.below(8), 300 * rng.below(5)));
    let simulation = simulation.invariant(|state| {
        assert!(state.range(.., 8).iter().all(|(_, deadline)| *deadline > state.time()));
    });
    for seed in common::seeds(20) {
        simulation.run(seed).unwrap();
    }
    assert!(APPLIED.get() > 1_000, "{} timers have fired", APPLIED.get());
}

#[test]
fn the_mistakes_of_an_embedder_are_found() {
    let replies = simulation::<REPLY_FROM_GLOBAL>().run(1).unwrap_err().to_string();
    assert!(
        replies.contains("got the replies") && replies.contains("a global variable"),
        "{replies}"
    );
    let values = simulation::<VALUE_FROM_GLOBAL>().run(1).unwrap_err().to_string();
    assert!(values.contains("the state is") && values.contains("a global variable"), "{values}");
    let panic = simulation::<PANICS>().run(1).unwrap_err().to_string();
    assert!(panic.contains("apply entry") && panic.contains("seven is unlucky"), "{panic}");
    let small =
        simulation::<CORRECT>().invariant(|state| assert!(state.get("3") < Some(20), "too large"));
    let invariant = small.run(1).unwrap_err().to_string();
    assert!(
        invariant.starts_with("seed 1, after ") && invariant.contains("too large"),
        "{invariant}"
    );
}

/// The campaign `mutants` runs it.
#[cfg(feature = "mutants")]
#[test]
fn bugs_planted_in_the_embedding_are_found() {
    for name in [
        "embed_retry_applied_again",
        "embed_floor_ignored",
        "embed_incarnation_reused",
        "embed_read_too_early",
        "embed_clock_starts_early",
    ] {
        raftgrid_base::mutant::set(name);
        let failure = common::seeds(2_000).find_map(|seed| simulation::<CORRECT>().run(seed).err());
        println!("{name}: {}", failure.unwrap_or_else(|| panic!("no seed shows {name}")));
    }
}

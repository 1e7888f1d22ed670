//! The simulation of embedders finds nothing in a correct state machine, and finds the usual
//! mistakes.

mod common;

use std::cell::Cell;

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
    assert!(panic.contains("seven is unlucky"), "{panic}");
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
    ] {
        raftgrid_base::mutant::set(name);
        let failure = common::seeds(2_000).find_map(|seed| simulation::<CORRECT>().run(seed).err());
        println!("{name}: {}", failure.unwrap_or_else(|| panic!("no seed shows {name}")));
    }
}

//! Runs the bank in raftgrid's simulator, with crashes, partitions and changes of membership.

use raftgrid_simulator::Rng;
use raftgrid_simulator::embedded::Simulation;

use crate::{Bank, Transfer};

#[test]
fn no_money_appears_or_disappears() {
    let name = |rng: &mut Rng| ["mint", "ada", "bob", "eve"][rng.below(4) as usize].to_owned();
    let transfer = move |rng: &mut Rng| Transfer {
        from: name(rng),
        to: name(rng),
        amount: rng.below(100) as u32,
    };
    let simulation = Simulation::<Bank>::new(transfer).invariant(|accounts| {
        let accounts = accounts.range(.., usize::MAX);
        assert_eq!(accounts.iter().map(|(_, balance)| balance).sum::<i64>(), 0);
        assert!(accounts.iter().all(|(name, balance)| *balance >= 0 || name == "mint"));
    });
    for seed in 1..=10 {
        println!("{:?}", simulation.run(seed).unwrap());
    }
}

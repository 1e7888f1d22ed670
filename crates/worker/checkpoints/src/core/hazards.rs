//! Finds what keeps saves from being stored, and what would differ from a run on one shared disk.

use raftgrid_trees::paths;

use super::incomplete::Incomplete;
use super::judgement::{Judged, Judgement};
use super::listing::Listings;
use super::partition::Place;

#[derive(Clone, Debug, Default)]
pub(super) struct Hazards {
    /// Why the newest checkpoint isn't complete.
    pub(super) obstacle: Option<Incomplete>,
    /// Why a best model isn't. The checkpoint beside it may count on it.
    pub(super) byproduct: Option<Incomplete>,
    /// Changes with each save: the place of the newest checkpoint, and how often it was written.
    pub(super) latest: Option<(Place, Option<u32>)>,
    /// Why the job must stop once this draft is stored.
    pub(super) refusal: Option<String>,
    /// What the last snapshot lacks.
    pub(super) notes: Vec<String>,
}

pub(super) fn find(judgement: &Judgement<'_>, listings: &Listings, is_final: bool) -> Hazards {
    // An earlier attempt may have left a later step. It must not hide the saves of this one.
    let is_current = |it: &&Judged<'_>| is_final || it.is_new() || !it.is_unstored();
    let newest = Judgement::newest(judgement.checkpoints().filter(is_current))
        .or_else(|| Judgement::newest(judgement.checkpoints()));
    let is_byproduct = |it: &&Judged<'_>| {
        !judgement.is_checkpoint(it) && it.class().is_some_and(|class| class.is_byproduct())
    };
    let mut byproducts = judgement.saves.iter().filter(is_byproduct).filter(|it| it.is_pending());
    let mut hazards = Hazards {
        obstacle: match newest {
            Some(newest) => newest.verdict.clone().err().filter(|_| newest.is_new()),
            None => judgement.saves.iter().any(Judged::is_new).then_some(Incomplete::NoMatch),
        },
        byproduct: byproducts.find_map(|it| it.verdict.clone().err()),
        latest: newest.map(|it| {
            (it.save.place.clone(), it.save.data.iter().filter_map(|(_, it)| it.writes).max())
        }),
        refusal: loads_best(judgement, listings),
        notes: Vec::new(),
    };
    for judged in judgement.saves.iter().filter(|_| is_final) {
        let Err(why) = &judged.verdict else { continue };
        let is_newest = newest.is_some_and(|newest| newest.save.place == judged.save.place);
        match judgement.is_checkpoint(judged) && !is_newest {
            true => hazards.notes.push(format!("an older checkpoint is left out: {why}")),
            false => hazards.refusal = Some(why.to_string()),
        }
    }
    hazards
}

fn loads_best(judgement: &Judgement<'_>, listings: &Listings) -> Option<String> {
    let mut files = judgement.checkpoints().flat_map(|judged| &judged.save.data);
    (listings.len() > 1 && files.any(|(_, it)| it.signs.loads_best && it.is_written())).then(|| {
        "with load_best_model_at_end, all ranks read the best checkpoint, but only the first \
         machine has its weights; add --save_on_each_node to the script's arguments, \
         or use shared storage"
            .to_owned()
    })
}

/// Returns why the job must stop if a program has read a restored file that another machine had
/// replaced.
pub(super) fn outdated_read(
    listings: &Listings,
    has_variants: impl Fn(&str) -> bool,
) -> Option<String> {
    let reads =
        listings.iter().flat_map(|(rank, it)| it.late_reads.iter().map(move |it| (*rank, it)));
    let (rank, (path, _)) =
        reads.filter(|(_, (path, _))| !has_variants(path)).find(|(rank, (path, at))| {
            let others = listings.iter().filter(|(other, _)| *other != rank);
            others
                .filter_map(|(_, it)| it.replaced.get(*path))
                .any(|seen| !seen.includes(*rank, **at))
        })?;
    Some(format!(
        "member {rank} has read {}, but another machine had replaced that file; a resume gives all \
         machines the new one, and shared storage avoids this",
        paths::shown(path)
    ))
}

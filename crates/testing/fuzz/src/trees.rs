//! The pages of a tree with odd paths and damaged bytes. No path of an accepted tree leaves it.

use std::path::{Component, Path};

use raftgrid_trees::core::pages::{self, Page};
use raftgrid_trees::{Digest, Entry, Kind, Piece, Stored, Tree, TreeError, paths};

use crate::choices::Choices;

const PATHS: [&str; 8] = ["a", "b", "c/d", "c/e", "f", "a/g", "../h", "/i"];
const ENTRIES_MAX: usize = 1_000;

fn stored(choices: &mut Choices<'_>) -> Stored {
    let chunk = choices.number();
    let offset = choices.number();
    let bytes = choices.number() as u32;
    let mut pieces = Vec::new();
    let kind = match choices.below(4) {
        0 => Kind::Folder,
        1 => Kind::Link { target: choices.text(&PATHS) },
        _ => {
            pieces.push(Piece { chunk, offset, bytes, digest: Digest::of(&[]) });
            Kind::File { bytes: bytes.into() }
        }
    };
    Stored { pieces, ..Stored::new(Entry { kind, ..Entry::plain_folder() }, 0, 0) }
}

pub(crate) fn read(choices: &mut Choices<'_>) -> bool {
    let mut tree = Tree::default();
    for _ in 0..=choices.below(4) {
        tree.entries.insert(choices.text(&PATHS), stored(choices));
    }
    tree.add_missing_folders();
    let mut all_pages = Vec::new();
    let mut keep = |page: Page| {
        let chunk = all_pages.len() as u64;
        let bytes = page.bytes.len() as u32;
        let digest = Digest::of(&page.bytes);
        all_pages.push(page.bytes);
        Piece { chunk, offset: 0, bytes, digest }
    };
    let store = |level: Vec<Page>| Ok::<_, TreeError>(level.into_iter().map(&mut keep).collect());
    let Ok(mut root) = pages::write(&tree, store) else { return false };
    all_pages.iter_mut().chain([&mut root.bytes]).for_each(|page| choices.damage(page));

    let page = |piece: &Piece| all_pages.get(piece.chunk as usize).cloned().unwrap_or_default();
    let fetch = |level: &[Piece]| Ok::<_, TreeError>(level.iter().map(page).collect());
    let Ok(found) = pages::read(&root.bytes, ENTRIES_MAX, fetch) else { return false };
    let found = found.with_all_variants();
    for path in found.entries.keys() {
        let location = paths::locate(Path::new("root"), path);
        assert!(location.components().all(|part| matches!(part, Component::Normal(_))), "{path}");
        let is_folder = |above| found.entries[above].entry.kind == Kind::Folder;
        assert!(paths::ancestors(path).all(is_folder), "{path}");
    }
    true
}

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use raftgrid_base::hex;
use raftgrid_os::digest::Hasher;
use raftgrid_proto::v1::ArtifactInfo;

use super::cluster::Cluster;
use super::transfers::{Content, fetch, has, noise, store};
use crate::core::pages;
use crate::tar_form::{Bytes, TarForm};
use crate::*;

fn file(pieces: u64, writer: u32) -> Stored {
    let piece =
        |chunk: u64| Piece { chunk, offset: 3, bytes: 1, digest: Digest::of(&[chunk as u8]) };
    let entry = Entry { kind: Kind::File { bytes: pieces }, ..Entry::plain_folder() };
    Stored { pieces: (1..=pieces).map(piece).collect(), ..Stored::new(entry, writer, 9) }
}

fn tree_of(entries: impl IntoIterator<Item = (String, Stored)>) -> Tree {
    let mut tree = Tree { entries: entries.into_iter().collect(), ..Tree::default() };
    tree.add_missing_folders();
    tree
}

fn through_pages(tree: &Tree, entries_max: usize) -> Result<Tree, TreeError> {
    let mut stored = Vec::new();
    let mut keep = |page: pages::Page| {
        assert!(page.references.len() <= raftgrid_proto::limits::PAGE_REFERENCES_MAX);
        let digest = Digest::of(&page.bytes);
        stored.push(page.bytes);
        Piece { chunk: stored.len() as u64 - 1, offset: 0, bytes: 1, digest }
    };
    let root = pages::write(tree, |level| Ok(level.into_iter().map(&mut keep).collect()));
    pages::read(&root.map_err(|()| TreeError::TooLarge)?.bytes, entries_max, |pages| {
        Ok(pages.iter().map(|page| stored[page.chunk as usize].clone()).collect())
    })
}

#[test]
fn pages_keep_many_files_large_files_and_variants() {
    let large = Stored { variants: vec![file(1_500, 3)], ..file(5_000, 0) };
    let many = (0..30_000).map(|it| (format!("{}/{it}", it % 7), file(1, 1)));
    let mut tree = tree_of(many.chain([("large".to_owned(), large)]));
    tree.newest = Some("3".to_owned());
    tree.name = "out".to_owned();
    assert!(through_pages(&tree, 100_000) == Ok(tree.clone()));
    assert_eq!(through_pages(&tree, 1_000).err(), Some(TreeError::TooManyEntries(1_000)));
}

#[test]
fn no_path_leaves_its_tree_or_leads_through_a_link() {
    for path in ["../a", "/etc", "a//b", "a/./b", "a\0"] {
        let tree = tree_of([(path.to_owned(), file(1, 0))]);
        assert!(matches!(through_pages(&tree, 10), Err(TreeError::Path(_))), "{path}");
    }
    let link = Entry { kind: Kind::Link { target: "/etc".to_owned() }, ..Entry::plain_folder() };
    let tree = tree_of([("a".to_owned(), Stored::new(link, 0, 0)), ("a/b".to_owned(), file(1, 0))]);
    assert_eq!(through_pages(&tree, 10).err(), Some(TreeError::Path("a/b".to_owned())));
    let short = tree_of([("a".to_owned(), Stored { pieces: Vec::new(), ..file(1, 0) })]);
    assert_eq!(through_pages(&short, 10).err(), Some(TreeError::Size("a".to_owned())));
}

#[test]
fn any_name_comes_back_and_no_escape_is_a_slash() {
    for name in [&b"caf\xe9"[..], "é\u{10FFE9}".as_bytes(), "\u{10FF2F}".as_bytes()] {
        let path = Path::new(OsStr::from_bytes(name));
        assert_eq!(paths::to_os(&paths::of_os(path)), path);
        assert_eq!(tree_of([(paths::of_os(path), file(1, 0))]).check(), Ok(()));
    }
    assert_eq!(paths::to_os("a\u{10FF2F}b").components().count(), 1);
}

fn artifact(id: u64, kind: &str) -> ArtifactInfo {
    ArtifactInfo { artifact_id: id.to_string(), kind: kind.to_owned(), ..ArtifactInfo::default() }
}

#[test]
fn the_tar_form_of_a_tree_converts_to_the_same_files() {
    let cluster = Cluster::default();
    let paths = ["a".to_owned(), "b/empty".to_owned(), format!("b/{}", "long".repeat(40))];
    let content = Content::from_iter(paths.into_iter().zip([noise(1, 700), vec![], noise(2, 512)]));
    let (tree, _) = store(&cluster, &content, &Tree::default());
    let form = TarForm::new(&Tree { name: "top".to_owned(), ..tree }).unwrap();
    let mut tar = Vec::new();
    while let Some(next) = form.at(tar.len() as u64).unwrap() {
        match next {
            Bytes::Here(bytes) => tar.extend(bytes.iter().take(300)),
            Bytes::InChunk { chunk, offset, bytes } => {
                let whole = &cluster.0.lock().chunks[chunk as usize - 1].whole;
                tar.extend(&whole[offset as usize..][..bytes.min(300)]);
            }
        }
    }
    let mut archive = tar::Archive::new(tar.as_slice());
    let unpacked = tempfile::tempdir().unwrap();
    archive.unpack(unpacked.path()).unwrap();
    assert!(has(&unpacked.path().join("top"), &content));

    let folder = tempfile::tempdir().unwrap();
    fetch(&cluster, &artifact(cluster.put(tar), "folder"), folder.path(), None).unwrap();
    assert!(has(folder.path(), &content));
}

#[test]
fn a_tar_file_with_a_very_deep_path_is_refused_quickly() {
    let mut tar = tar::Builder::new(tempfile::tempfile().unwrap());
    let mut header = tar::Header::new_gnu();
    header.set_size(0);
    header.set_mode(0o644);
    header.set_mtime(0);
    tar.append_data(&mut header, "a/".repeat(500_000) + "file", std::io::empty()).unwrap();
    let error = legacy::from_tar(1, &tar.into_inner().unwrap()).unwrap_err();
    assert_eq!(error, TreeError::Malformed("its paths are too deep"));
}

#[test]
fn a_manifest_of_the_first_release_is_a_tree() {
    let cluster = Cluster::default();
    let bytes = noise(1, 1_000);
    let sha256 = hex::encode(&Hasher::sha256().digest_with(&bytes));
    let entry =
        |kind| serde_json::json!({"kind": kind, "mode": 448, "modified_ns": 1, "changed_ns": 2});
    let manifest = serde_json::json!({"root": "/out", "ranks": 1, "newest": "a", "entries": {
        "": {"entry": entry("folder".into()), "chunks": []},
        "a": {
            "entry": entry(serde_json::json!({"file": {"bytes": 1_000}})),
            "chunks": [{"artifact_id": cluster.put(bytes.clone()), "sha256": sha256}],
        },
    }});
    let info = artifact(cluster.put(manifest.to_string().into_bytes()), "snapshot");
    let folder = tempfile::tempdir().unwrap();
    fetch(&cluster, &info, folder.path(), None).unwrap();
    assert!(has(folder.path(), &Content::from([("a".to_owned(), bytes)])));
}

#[test]
fn a_folder_with_other_content_than_its_digest_is_refused() {
    let cluster = Cluster::default();
    let (tree, info) = store(&cluster, &Content::from([("a".into(), vec![1])]), &Tree::default());
    let empty_tar = artifact(cluster.put(vec![0; 1_024]), "folder");
    let folder = tempfile::tempdir().unwrap();
    let opens = |info| fetch(&cluster, &info, folder.path(), None).is_ok();
    assert!(opens(ArtifactInfo { blake3: tree.content_digest().to_vec(), ..info.clone() }));
    assert!(!opens(ArtifactInfo { blake3: vec![7; 32], ..info }));
    assert!(opens(empty_tar.clone()) && !opens(ArtifactInfo { digest: vec![7; 32], ..empty_tar }));
}

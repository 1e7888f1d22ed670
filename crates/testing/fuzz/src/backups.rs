//! Backups as one file. A backup that passes its check has the files that its manifest names.

use raftgrid_backup_files::{FileDigest, Kept, MANIFEST, Manifest, STATE, StateFile, artifact};
use raftgrid_base::hex;
use sha2::{Digest, Sha256};

use crate::choices::Choices;
use crate::tar_files;

const CONTENT: &[u8] = b"rows";

fn manifest(choices: &mut Choices<'_>) -> Vec<u8> {
    let size = |choices: &mut Choices<'_>| {
        if choices.one_in(4) { choices.number() } else { CONTENT.len() as u64 }
    };
    let mut manifest = Manifest::made_now(0);
    let sha256 = hex::encode(&Sha256::digest(CONTENT));
    let name = choices.text(&["CURRENT", "CURRENT", "../artifacts/7", "/dev/zero", "."]);
    manifest.state.push(StateFile { name, bytes: size(choices), sha256: sha256.clone() });
    manifest.artifacts.push(Kept {
        artifact: 7,
        bytes: size(choices),
        digest: FileDigest::Sha256(sha256),
    });
    let mut bytes = serde_json::to_vec(&manifest).expect("plain data");
    choices.damage(&mut bytes);
    bytes
}

pub(crate) fn verify(choices: &mut Choices<'_>) -> bool {
    let manifest = manifest(choices);
    let files =
        [(MANIFEST, manifest.as_slice()), ("state/CURRENT", CONTENT), ("artifacts/7", CONTENT)];
    let outer = tempfile::tempdir().expect("a folder");
    let file = outer.path().join("backup.tar");
    std::fs::write(&file, tar_files::with_files(choices, &files)).expect("writable");

    let opened = raftgrid_backup_files::open(&file, &[], outer.path());
    assert_eq!(
        std::fs::read_dir(outer.path()).expect("ours").count(),
        1 + usize::from(opened.is_ok()),
        "other files"
    );
    let Ok(opened) = opened else { return false };
    let folder = opened.folder();
    tar_files::assert_plain(folder);
    let Ok(manifest) = Manifest::read(folder) else { return false };
    let stated_bytes = manifest.total_bytes();
    let mut bytes = 0;
    if manifest.verify(folder, &mut |size| bytes += size).is_err() {
        return false;
    }
    assert_eq!(bytes, stated_bytes);
    let state =
        manifest.state.iter().map(|file| (folder.join(STATE).join(&file.name), &*file.sha256));
    for (path, sha256) in state
        .chain(manifest.artifacts.iter().map(|it| (artifact(folder, it.artifact), it.digest.hex())))
    {
        assert!(
            path.canonicalize()
                .expect("it was checked")
                .starts_with(folder.canonicalize().expect("it exists"))
        );
        assert_eq!(
            hex::encode(&Sha256::digest(std::fs::read(path).expect("it was checked"))),
            sha256
        );
    }
    true
}

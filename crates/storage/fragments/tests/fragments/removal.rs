//! Removing or replacing a file never disturbs its readers.

use raftgrid_fragments::{FragmentReader, FragmentStore};

fn store_artifact(store: &FragmentStore, artifact_id: u64, bytes: &[u8]) {
    let mut writer = store.create().unwrap();
    writer.write(bytes).unwrap();
    writer.finish(Some(bytes.len() as u64), None).unwrap();
    store.keep(writer, artifact_id, 0).unwrap();
}

#[test]
fn readers_are_not_affected_by_a_removal() {
    let root = tempfile::tempdir().unwrap();
    let store = FragmentStore::open(root.path()).unwrap();
    let expect = |reader: &FragmentReader, byte: u8| {
        assert_eq!(reader.read_all().unwrap(), vec![byte; 50_000])
    };

    store_artifact(&store, 1, &[1; 50_000]);
    let reader = store.open_fragment(1, 0).unwrap();
    store.remove(1).unwrap();

    // A finished file after its writer is dropped.
    let mut writer = store.create().unwrap();
    writer.write(&[2; 50_000]).unwrap();
    writer.finish(None, None).unwrap();
    let finished = writer.reader().unwrap();
    drop(writer);

    // A finished file that got a name and was removed.
    let mut writer = store.create().unwrap();
    writer.write(&[3; 50_000]).unwrap();
    writer.finish(None, None).unwrap();
    let kept = writer.reader().unwrap();
    store.keep(writer, 3, 0).unwrap();
    store.remove(3).unwrap();

    // A file that the cache removed.
    let mut writer = store.create().unwrap();
    writer.write(&[4; 50_000]).unwrap();
    writer.finish(None, None).unwrap();
    store.cache().keep(writer, 4).unwrap();
    let cached = store.cache().get(4).unwrap();
    store.cache().forget(4);

    for artifact_id in 10..20 {
        store_artifact(&store, artifact_id, &[9; 50_000]);
    }
    [(&reader, 1), (&finished, 2), (&kept, 3), (&cached, 4)]
        .iter()
        .for_each(|(reader, byte)| expect(reader, *byte));
}

/// Threads store, remove and read one fragment. Every read must return a complete version.
#[test]
fn concurrent_reads_return_a_complete_version() {
    const ROUNDS: u8 = 200;
    let root = tempfile::tempdir().unwrap();
    let store = FragmentStore::open(root.path()).unwrap();
    let write = |first: u8| {
        for round in 0..ROUNDS {
            let mut writer = store.create().unwrap();
            writer.write(&[first.wrapping_add(round); 2_000]).unwrap();
            writer.finish(Some(2_000), None).unwrap();
            // Fails if the folder is removed in between, like a failure of the disk.
            let _ = store.keep(writer, 1, 0);
            if round % 3 == 0 {
                let _ = store.remove(1);
            }
        }
    };
    std::thread::scope(|scope| {
        let writers =
            [scope.spawn(|| write(0)), scope.spawn(|| write(100)), scope.spawn(|| write(200))];
        let mut found = 0;
        loop {
            let over = writers.iter().all(|writer| writer.is_finished());
            if let Ok(reader) = store.open_fragment(1, 0) {
                std::thread::yield_now();
                let bytes = reader.read_all().unwrap();
                assert!(
                    bytes.len() == 2_000 && bytes.iter().all(|byte| *byte == bytes[0]),
                    "{bytes:?}"
                );
                found += 1;
            }
            if over {
                break;
            }
        }
        assert!(found > 0, "nothing was read");
    });
}

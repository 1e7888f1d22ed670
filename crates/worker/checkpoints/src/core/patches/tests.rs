use proptest::prelude::*;
use raftgrid_trees::{Entry, Kind};

use super::*;
use crate::core::listing::Signs;
use crate::core::messages::Uploaded;

#[derive(Clone, Debug)]
enum Act {
    Write(u8),
    Delete(u8),
    Answer,
    Finish,
    Close,
    Send,
    Read,
    Acknowledge,
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let plain = [Act::Answer, Act::Finish, Act::Close, Act::Send, Act::Read, Act::Acknowledge];
    let act = prop_oneof![
        2 => (0..6_u8).prop_map(Act::Write),
        1 => (0..6_u8).prop_map(Act::Delete),
        6 => prop::sample::select(plain.to_vec()),
    ];
    prop::collection::vec(act, 0..80)
}

fn write(report: &mut Report, path: String) {
    report.listing.clock += 1;
    let at = report.listing.clock;
    let entry = Entry { kind: Kind::File { bytes: at }, mode: 0, modified_ns: 0, changed_ns: 0 };
    let signs = Signs::default();
    let written = Written { entry, signs, at, born: at, writes: Some(1), origin: None };
    report.listing.written.insert(path, written);
}

fn answer(report: &mut Report) {
    let listing = report.listing.clone();
    report.answer = Some(Answer { serial: listing.clock, listing, upload: Upload::Running });
}

fn finish(report: &mut Report, path: &str) {
    let Some(answer) = &mut report.answer else { return };
    let found = answer.listing.written.get_key_value(path);
    let uploaded = |it: &Written| Uploaded { entry: it.entry.clone(), pieces: Vec::new() };
    answer.upload =
        Upload::Done(found.map(|(it, own)| (it.clone(), uploaded(own))).into_iter().collect());
}

fn encode(outbox: &mut Outbox) -> Vec<u8> {
    serde_json::to_vec(outbox.message()).expect("plain data")
}

fn read<'a>(inbox: &'a mut Inbox, key: &[u8]) -> Option<&'a Report> {
    inbox.receive(&serde_json::from_slice::<Vec<Patch>>(key).expect("its own bytes"))
}

proptest! {
    #[test]
    fn a_reader_that_misses_messages_gets_the_last_report(acts in acts()) {
        let mut outbox = Outbox::default();
        let mut inbox = Inbox::default();
        let start = Start { root: "/out".to_owned(), ..Start::default() };
        let mut report = Report { start, ..Report::default() };
        let mut key = encode(&mut outbox);
        let mut sent = Report::default();
        for act in acts.into_iter().chain([Act::Read, Act::Acknowledge, Act::Send, Act::Read]) {
            match act {
                Act::Write(name) => write(&mut report, name.to_string()),
                Act::Delete(name) => {
                    report.listing.written.remove(&name.to_string());
                    let seen = Seen(vec![report.listing.clock]);
                    report.listing.deleted.insert(name.to_string(), seen);
                }
                Act::Answer => answer(&mut report),
                Act::Finish => finish(&mut report, "0"),
                Act::Close => report.answer = None,
                Act::Send if outbox.push(&report) => {
                    key = encode(&mut outbox);
                    sent = report.clone();
                }
                Act::Send => {}
                Act::Read => {
                    read(&mut inbox, &key);
                    prop_assert_eq!(&inbox.report, &sent);
                }
                Act::Acknowledge => outbox.acknowledge(inbox.version()),
            }
        }
        prop_assert_eq!(inbox.report, report);
    }
}

fn bytes_of_saves(saves: u32) -> usize {
    let mut outbox = Outbox::default();
    let mut inbox = Inbox::default();
    let mut report = Report::default();
    let mut bytes = 0;
    let mut send = |report: &Report| {
        assert!(outbox.push(report));
        let key = encode(&mut outbox);
        bytes += key.len();
        // The acknowledgement is one message late.
        outbox.acknowledge(inbox.version());
        assert!(read(&mut inbox, &key).is_some());
    };
    for step in 0..saves {
        let path = format!("step-{step}/shard.pt");
        write(&mut report, path.clone());
        send(&report);
        answer(&mut report);
        send(&report);
        finish(&mut report, &path);
        send(&report);
    }
    bytes
}

#[test]
fn ten_times_the_saves_cost_at_most_twelve_times_the_bytes() {
    assert!(bytes_of_saves(500) <= 12 * bytes_of_saves(50));
}

#[test]
fn a_large_patch_is_not_repeated() {
    let mut outbox = Outbox::default();
    let mut report = Report::default();
    (0..PATHS_IN_FLIGHT_MAX).for_each(|number| write(&mut report, number.to_string()));
    assert!(outbox.push(&report));
    write(&mut report, "later".to_owned());
    assert!(!outbox.push(&report));
    outbox.acknowledge(1);
    assert!(outbox.push(&report));
    assert_eq!(Vec::from_iter(outbox.message().iter().map(|it| it.listing.paths())), [1]);
}

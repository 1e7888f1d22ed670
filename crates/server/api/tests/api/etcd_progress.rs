//! Idle watches of the etcd API that report their progress.

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use grpcio::WriteFlags;
use raftgrid_proto::etcd::{PutRequest, WatchRequest};
use raftgrid_rpc::methods::{ETCD_PUT, ETCD_WATCH};
use raftgrid_rpc::sink::OpenStream;

use raftgrid_fake_replica::{option, start};

#[test]
fn only_a_watch_that_asks_for_it_reports_its_progress_again_and_again() {
    let node = start(1, 1);
    let (mut sink, mut stream) =
        node.client.open_duplex(&ETCD_WATCH.method, option()).expect("open");
    let mut receive = || block_on(stream.try_next()).expect("answered").expect("a response");
    for (watch_id, progress_notify) in [(1, false), (2, true)] {
        let mut request = WatchRequest::new();
        let create = request.mut_create_request();
        create.key = b"idle".to_vec();
        create.watch_id = watch_id;
        create.progress_notify = progress_notify;
        block_on(sink.send((request, WriteFlags::default()))).expect("sent");
        assert!(receive().created);
    }
    let other = PutRequest { key: b"other".to_vec(), ..PutRequest::default() };
    for _ in 0..2 {
        let revision = node.call(&ETCD_PUT, &other).expect("written").get_header().revision;
        loop {
            let progress = receive();
            assert!(
                progress.watch_id == 2 && progress.events.is_empty() && !progress.canceled,
                "{progress:?}"
            );
            if progress.get_header().revision == revision {
                break;
            }
        }
    }
}

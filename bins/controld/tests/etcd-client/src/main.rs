//! Calls a server with the crate `etcd-client` and prints the answers. Usage: etcd-transcript
//! ENDPOINT

use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, Error, GetOptions, GetResponse, LeaseGrantOptions,
    LeaseTimeToLiveOptions, LockOptions, PutOptions, ResponseHeader, SortOrder, SortTarget, Txn,
    TxnOp, TxnOpResponse, TxnResponse, WatchFilterType, WatchOptions, WatchStream,
};

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, ResponseHeader::revision)
}

fn show_range(response: &GetResponse) -> String {
    format!("count {}, more {}, {:?}", response.count(), response.more(), response.kvs())
}

fn show_txn(response: &TxnResponse) -> String {
    let parts = response.op_responses().into_iter().map(|part| match part {
        TxnOpResponse::Put(put) => format!("put {:?}", put.prev_key()),
        TxnOpResponse::Get(range) => show_range(&range),
        TxnOpResponse::Delete(delete) => {
            format!("deleted {} {:?}", delete.deleted(), delete.prev_kvs())
        }
        TxnOpResponse::Txn(inner) => show_txn(&inner),
    });
    format!("{} [{}]", response.succeeded(), parts.collect::<Vec<_>>().join("; "))
}

fn put_op(key: &str) -> TxnOp {
    TxnOp::put(key, "x", Some(PutOptions::new().with_prev_key()))
}

fn prefix() -> GetOptions {
    GetOptions::new().with_prefix()
}

struct Transcript {
    client: Client,
    lines: Vec<String>,
}

impl Transcript {
    fn note(&mut self, what: &str, outcome: Result<String, Error>) {
        let outcome = match outcome {
            Ok(text) => text,
            Err(Error::GRpcStatus(status)) => format!("{:?} {}", status.code(), status.message()),
            Err(other) => panic!("{what}: {other}"),
        };
        self.lines.push(format!("{what:.500} -> {outcome}"));
    }

    async fn get(&mut self, key: &str, options: GetOptions) {
        let what = format!("get {key} {options:?}");
        let outcome = self.client.get(key, Some(options)).await;
        self.note(
            &what,
            outcome.map(|it| format!("{} {}", revision(it.header()), show_range(&it))),
        );
    }

    async fn put(&mut self, key: &str, value: &str, options: PutOptions) {
        let what = format!("put {key} {options:?}");
        let outcome = self.client.put(key, value, Some(options.with_prev_key())).await;
        self.note(
            &what,
            outcome.map(|it| format!("{} {:?}", revision(it.header()), it.prev_key())),
        );
    }

    async fn txn(&mut self, txn: Txn) {
        let what = format!("{txn:?}");
        let outcome = self.client.txn(txn).await;
        self.note(&what, outcome.map(|it| format!("{} {}", revision(it.header()), show_txn(&it))));
    }

    /// Notes `count` events or other responses. Servers may group events differently.
    async fn receive(&mut self, stream: &mut WatchStream, count: usize) -> Result<(), Error> {
        let end = self.lines.len() + count;
        while self.lines.len() < end {
            let it = stream.message().await?.expect("the stream is open");
            if it.events().is_empty() {
                let state =
                    (it.created(), it.canceled(), it.compact_revision(), it.cancel_reason());
                self.lines.push(format!("watch {} {state:?}", it.watch_id()));
            }
            self.lines.extend(
                it.events().iter().map(|event| format!("watch {} {event:?}", it.watch_id())),
            );
        }
        Ok(())
    }

    async fn ranges(&mut self) {
        // No sort target has ties.
        for (name, value) in
            [("b", "7"), ("c", "4"), ("a", "5"), ("b", "2"), ("b", "9"), ("c", "1")]
        {
            self.put(&format!("fruit/{name}"), value, PutOptions::new()).await;
        }
        let mut cases = vec![
            GetOptions::new(),
            GetOptions::new().with_range("fruit/c"),
            GetOptions::new().with_from_key(),
            GetOptions::new().with_all_keys(),
            prefix().with_revision(3),
            prefix().with_serializable(),
            prefix().with_keys_only(),
            prefix().with_count_only(),
            prefix().with_min_mod_revision(6),
            prefix().with_max_mod_revision(6),
            prefix().with_min_create_revision(3),
            prefix().with_max_create_revision(3),
        ];
        for target in [
            SortTarget::Key,
            SortTarget::Version,
            SortTarget::Create,
            SortTarget::Mod,
            SortTarget::Value,
        ] {
            cases.extend(
                [SortOrder::Ascend, SortOrder::Descend]
                    .map(|order| prefix().with_sort(target, order)),
            );
        }
        for options in cases {
            self.get("fruit/", options.clone()).await;
            self.get("fruit/", options.with_limit(1)).await;
        }
    }

    async fn transactions(&mut self) {
        for operator in [CompareOp::Equal, CompareOp::NotEqual, CompareOp::Less, CompareOp::Greater]
        {
            for condition in [
                Compare::version("fruit/c", operator, 2),
                Compare::create_revision("none", operator, 0),
                Compare::mod_revision("fruit/", operator, 8).with_prefix(),
                Compare::value("fruit/c", operator, "0"),
                Compare::lease("fruit/c", operator, 0),
            ] {
                self.txn(Txn::new().when([condition])).await;
            }
        }
        let inner = Txn::new()
            .when([Compare::version("t/outer", CompareOp::Equal, 0)])
            .and_then([
                put_op("t/new"),
                TxnOp::txn(Txn::new().and_then([TxnOp::get("t/", Some(prefix()))])),
            ])
            .or_else([TxnOp::delete("fruit/a", Some(DeleteOptions::new().with_prev_key()))]);
        for _ in 0..2 {
            self.txn(Txn::new().and_then([put_op("t/outer"), TxnOp::txn(inner.clone())])).await;
        }
    }

    async fn leases(&mut self) -> Result<(), Error> {
        self.client.lease_grant(3_600, Some(LeaseGrantOptions::new().with_id(7))).await?;
        self.put("leased", "1", PutOptions::new().with_lease(7)).await;
        self.put("leased", "2", PutOptions::new().with_ignore_lease()).await;
        self.put("leased", "", PutOptions::new().with_ignore_value().with_lease(7)).await;
        let (mut keeper, mut renewals) = self.client.lease_keep_alive(7).await?;
        keeper.keep_alive().await?;
        let renewed = renewals.message().await?.map(|it| it.ttl());
        let time = self
            .client
            .lease_time_to_live(7, Some(LeaseTimeToLiveOptions::new().with_keys()))
            .await?;
        self.lines.push(format!("lease {renewed:?} {} {:?}", time.granted_ttl(), time.keys()));
        let lock = self.client.lock("lock", Some(LockOptions::new().with_lease(7))).await?;
        self.get("l", prefix()).await;
        self.client.unlock(lock.key()).await?;
        for _ in 0..2 {
            self.get("l", prefix()).await;
            let outcome = self.client.lease_revoke(7).await;
            self.note("revoke", outcome.map(|it| revision(it.header()).to_string()));
        }
        Ok(())
    }

    async fn watches(&mut self) -> Result<(), Error> {
        let since =
            |start| WatchOptions::new().with_prefix().with_start_revision(start).with_watch_id(9);
        for (events, options) in [
            (7, since(1).with_prev_key()),
            (4, since(5).with_fragment().with_progress_notify()),
            (1, since(1).with_filters([WatchFilterType::NoPut])),
            (6, since(1).with_filters([WatchFilterType::NoDelete])),
        ] {
            let mut stream = self.client.watch("fruit/", Some(options)).await?;
            self.receive(&mut stream, 1 + events).await?;
            stream.cancel(9).await?;
            self.receive(&mut stream, 1).await?;
        }
        let mut stream = self.client.watch("live", None).await?;
        self.receive(&mut stream, 1).await?;
        self.put("live", "x", PutOptions::new()).await;
        self.receive(&mut stream, 1).await?;
        stream.request_progress().await?;
        self.receive(&mut stream, 1).await?;
        self.client.compact(5, None).await?;
        stream.watch("fruit/", Some(since(4))).await?;
        self.receive(&mut stream, 2).await
    }

    async fn bad_input(&mut self) {
        self.get("", GetOptions::new()).await;
        self.get("z", GetOptions::new().with_range("a")).await;
        for bad in [4, 9_999] {
            self.get("fruit/", prefix().with_revision(bad)).await;
            let outcome = self.client.compact(bad, None).await;
            self.note("compact", outcome.map(|_| "done".to_owned()));
        }
        self.put("", "x", PutOptions::new()).await;
        self.put("k", "x", PutOptions::new().with_lease(404)).await;
        self.put("k", "", PutOptions::new().with_ignore_value()).await;
        self.put("k", &"x".repeat((1_536 << 10) + 1_024), PutOptions::new()).await;
        self.txn(Txn::new().and_then([put_op("k"), put_op("k")])).await;
        let too_many: Vec<TxnOp> = (0..129).map(|at| put_op(&format!("k{at}"))).collect();
        self.txn(Txn::new().and_then(too_many)).await;
        self.get("", GetOptions::new().with_all_keys()).await;
    }
}

async fn transcript(endpoint: &str) -> Result<String, Error> {
    let mut transcript =
        Transcript { client: Client::connect([endpoint], None).await?, lines: Vec::new() };
    transcript.ranges().await;
    transcript.transactions().await;
    transcript.leases().await?;
    transcript.watches().await?;
    transcript.bad_input().await;
    Ok(transcript.lines.join("\n"))
}

fn main() {
    let endpoint = std::env::args().nth(1).expect("the argument is the endpoint");
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let outcome =
        runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, transcript(&endpoint)).await });
    println!("{}", outcome.expect("no call hangs").expect("the server serves the calls"));
}

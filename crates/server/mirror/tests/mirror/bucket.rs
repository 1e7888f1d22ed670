//! A mirror in a bucket of an S3-compatible server that checks signatures. A different client reads
//! the objects.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::world::{Fake, Mood, World, value, wait_for};
use object_store::ObjectStoreExt;
use object_store::aws::AmazonS3Builder;
use raftgrid_base::hex;
use raftgrid_mirror::limits::PART_BYTES;
use raftgrid_mirror::{BucketError, BucketFolder, Config, Mirror, S3Settings};
use raftgrid_telemetry::{Registry, silent};
use sha2::{Digest, Sha256};

fn checkout() -> PathBuf {
    // Read at run time: with a shared target directory, this test may have been compiled in another
    // checkout.
    Path::new(&std::env::var("CARGO_MANIFEST_DIR").expect("cargo runs the tests")).join("../../..")
}

/// Returns the interpreter that has ml-code's packages.
fn python() -> String {
    std::env::var("RAFTGRID_PYTHON").unwrap_or_else(|_| {
        let own = checkout().join(".venv/bin/python");
        if own.is_file() { own.display().to_string() } else { "python3".to_owned() }
    })
}

fn script() -> PathBuf {
    checkout().join("bins/controld/tests/scripts/s3_server.py")
}

struct Server {
    child: Child,
    port: u16,
    key: String,
    secret: String,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Server {
    fn start() -> Self {
        let port = TcpListener::bind("127.0.0.1:0")
            .and_then(|it| it.local_addr())
            .expect("there is a port")
            .port();
        let mut command = Command::new(python());
        command
            .arg(script())
            .args(["serve", &port.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        let mut child = command.spawn().expect("the interpreter runs");
        let mut line = String::new();
        let out = child.stdout.take().expect("it is piped");
        BufReader::new(out).read_line(&mut line).expect("readable");
        let (key, secret) =
            line.trim().split_once(' ').expect("the packages `dev` of ml-code have the server");
        Self { port, key: key.to_owned(), secret: secret.to_owned(), child }
    }

    /// Returns (key, SHA-256) of all objects, and the number of unfinished multipart uploads.
    fn objects(&self) -> (Vec<(String, String)>, usize) {
        let folder = tempfile::tempdir().expect("a directory can be made");
        let mut command = Command::new(python());
        command.arg(script()).args([
            "objects",
            &self.port.to_string(),
            &self.key,
            &self.secret,
            "models",
        ]);
        let output = command.arg(folder.path()).output().expect("the interpreter runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let mut found = Vec::new();
        let mut folders = vec![folder.path().to_owned()];
        while let Some(at) = folders.pop() {
            for path in std::fs::read_dir(at).expect("readable").flatten().map(|entry| entry.path())
            {
                if path.is_dir() {
                    folders.push(path);
                } else {
                    let name = path
                        .strip_prefix(folder.path())
                        .expect("it is below")
                        .display()
                        .to_string();
                    found.push((
                        name,
                        hex::encode(&Sha256::digest(std::fs::read(&path).expect("readable"))),
                    ));
                }
            }
        }
        found.sort();
        (found, String::from_utf8_lossy(&output.stdout).trim().parse().expect("it prints a number"))
    }

    fn names(&self) -> Vec<String> {
        self.objects().0.into_iter().map(|(name, _)| name).collect()
    }
}

fn start_mirror(world: &Arc<World>, server: &Server, secret: &str) -> (Mirror, Registry) {
    start_mirror_at(world, server.port, &server.key, secret)
}

fn reach(port: u16, key: &str, secret: &str) -> S3Settings {
    let credential = object_store::aws::AwsCredential {
        key_id: key.to_owned(),
        secret_key: secret.to_owned(),
        token: None,
    };
    S3Settings {
        endpoint: Some(format!("http://127.0.0.1:{port}")),
        region: None,
        plain: true,
        credential: Some(credential.into()),
    }
}

fn start_mirror_at(world: &Arc<World>, port: u16, key: &str, secret: &str) -> (Mirror, Registry) {
    let config = Config {
        address: "s3://models/raft/grid".parse().expect("an address"),
        reach: reach(port, key, secret),
        cluster_id: "test-00ff".to_owned(),
        node: 1,
        bytes_per_second: 0,
        without_kinds: Vec::new(),
    };
    let registry = Registry::new();
    let mirror = Mirror::start(config, Box::new(Fake(world.clone())), &registry, &silent());
    (mirror.expect("threads can be started"), registry)
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_bucket_checks_credentials_hides_unfinished_uploads_and_gets_everything_once() {
    let server = Server::start();
    let world = World::leading();
    let bytes = 2 * PART_BYTES as usize + 99;
    let large = hex::encode(&world.add(1, "large", "model", bytes, Mood::WaitsAt(2 * PART_BYTES)));
    let (outsider, registry) = start_mirror(&world, &server, "another-secret");
    wait_for("a refusal", || {
        (value(&registry, "raftgrid_mirror_failing_state") == 1.0).then_some(())
    });
    drop(outsider);
    assert_eq!(server.objects(), (Vec::new(), 0));

    // A leader that stops between two parts, as if it had been killed. Only the note is visible.
    let (_still, of_the_old) = start_mirror(&world, &server, &server.secret);
    wait_for("two parts", || world.waits.load(Ordering::SeqCst).then_some(()));
    let note = format!("raft/grid/test-00ff/uploads/{large}@1");
    assert_eq!((server.names(), server.objects().1), (vec![note], 1));

    // The next leader aborts that upload and sends everything.
    let next = World::leading();
    assert_eq!(hex::encode(&next.add(1, "large", "model", bytes, Mood::Good)), large);
    let small = hex::encode(&next.add(2, "a/b", "file", 1_000, Mood::Good));
    let (_next, registry) = start_mirror(&next, &server, &server.secret);
    let sent = "raftgrid_mirror_artifacts_total{outcome=\"sent\"}";
    wait_for("both", || (value(&registry, sent) == 2.0).then_some(()));
    assert_eq!(value(&registry, "raftgrid_mirror_uploads_aborted_total"), 1.0);
    let blob = |digest: &str| format!("raft/grid/test-00ff/blobs/{digest}");
    let mut names = vec![
        blob(&large),
        blob(&small),
        "raft/grid/test-00ff/names/a/b/@2.json".to_owned(),
        "raft/grid/test-00ff/names/large/@1.json".to_owned(),
    ];
    names.sort();
    let (found, unended) = server.objects();
    assert_eq!(
        (found.iter().map(|(name, _)| name.clone()).collect::<Vec<_>>(), unended),
        (names, 0)
    );
    for (name, digest) in &found {
        assert!(name.ends_with(".json") || *name == blob(digest), "{name} has other bytes");
    }
    // The first leader continues. Its upload is gone, and it finds that the other leader has sent
    // everything.
    world.mood(1, Mood::Good);
    let turns = |outcome: &str| {
        value(&of_the_old, &format!("raftgrid_mirror_artifacts_total{{outcome=\"{outcome}\"}}"))
    };
    wait_for("its questions", || (turns("found") == 1.0).then_some(()));
    assert_eq!((turns("failed"), turns("sent")), (1.0, 0.0));
    assert_eq!(server.objects(), (found, 0));
}

/// Reads a request, and returns its first line.
fn read_request(stream: &TcpStream) -> String {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let _ = std::io::copy(&mut reader.take(length.unwrap_or(0)), &mut std::io::sink());
    head.into_iter().next().unwrap_or_default()
}

/// Answers like an empty store without DeleteObjects, which refuses the second part three times.
fn answer(request: &str, earlier: &[String]) -> (u16, &'static str) {
    let repeats = earlier.iter().filter(|line| *line == request).count();
    match request.split(' ').next().unwrap_or_default() {
        "HEAD" => (404, ""),
        "GET" => (200, "<ListBucketResult></ListBucketResult>"),
        "PUT" if request.contains("partNumber=2") && repeats < 3 => (503, "SlowDown"),
        "POST" if request.contains("?delete") => (501, ""),
        "POST" => (200, "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"),
        _ => (200, ""),
    }
}

#[test]
fn an_upload_outlasts_a_short_outage_and_needs_no_bulk_delete() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("it listens").port();
    let requests = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let seen = requests.clone();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let request = read_request(&stream);
            let (status, body) = answer(&request, &seen.lock());
            seen.lock().push(request);
            let head = format!("ETag: 1\r\nConnection: close\r\nContent-Length: {}", body.len());
            let _ = write!(stream, "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}");
        }
    });
    let world = World::leading();
    world.add(1, "large", "model", PART_BYTES as usize + 1, Mood::Good);
    let (_mirror, registry) = start_mirror_at(&world, port, "key", "secret");
    let sent = "raftgrid_mirror_artifacts_total{outcome=\"sent\"}";
    wait_for("the upload", || (value(&registry, sent) == 1.0).then_some(()));
    let requests = requests.lock();
    let count = |part: &str| requests.iter().filter(|line| line.contains(part)).count();
    assert_eq!(["partNumber=1", "?delete", "DELETE "].map(count), [1, 0, 1], "{requests:#?}");
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_prefix_is_read_as_a_folder_until_an_object_changes() {
    let server = Server::start();
    let reach = reach(server.port, &server.key, &server.secret);
    let open = |prefix: &str| BucketFolder::open(&format!("s3://models/{prefix}"), &reach);
    let folder = open("text/").expect("an address");
    let bucket = AmazonS3Builder::new()
        .with_bucket_name("models")
        .with_endpoint(format!("http://127.0.0.1:{}", server.port))
        .with_allow_http(true)
        .with_access_key_id(&server.key)
        .with_secret_access_key(&server.secret)
        .build()
        .expect("the settings are complete");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("it starts");
    let put = |key: &str, text: &'static str| {
        runtime.block_on(bucket.put(&key.into(), text.into())).expect("the server runs");
    };
    assert_eq!(folder.list(9).err(), Some(BucketError::Empty));
    for (key, text) in [("text/a/b", "first"), ("text/empty", ""), ("text2", "other")] {
        put(key, text);
    }
    let objects = folder.list(9).expect("the server runs");
    assert_eq!(Vec::from_iter(objects.keys()), ["a/b", "empty"]);
    assert_eq!(folder.list(1).err(), Some(BucketError::TooMany(1)));
    let only = open("text2").and_then(|object| object.list(9)).expect("it exists");
    assert_eq!(only[""].bytes(), 5);
    let mut buffer = [0; 3];
    assert_eq!((folder.read(&objects["a/b"], 1, &mut buffer), &buffer), (Ok(()), b"irs"));

    put("text/a/b", "later");
    assert_eq!(folder.read(&objects["a/b"], 1, &mut buffer), Err(BucketError::Changed));
    put("text/a", "a file");
    assert_eq!(folder.list(9).err(), Some(BucketError::FileAndFolder("a".to_owned())));
    assert!(matches!(open("text/../other"), Err(BucketError::Key(_))));
}

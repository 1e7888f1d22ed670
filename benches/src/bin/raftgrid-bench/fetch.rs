//! `raftgrid-bench fetch`: several clients download one artifact at the same time, compared with
//! downloads of the same bytes from nginx.
//!
//! Clients of raftgrid verify a crc32c for each chunk and the SHA-256. Clients of nginx either
//! verify the SHA-256 too or only count bytes, which shows the most that sendfile can do on this
//! machine.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::Path;
use std::thread;
use std::time::Instant;

use raftgrid_client::{Client, ClientConfig, Upload};
use raftgrid_local_cluster::process::Process;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::cli::FetchArgs;
use crate::limits::{MIB_MAX, PARALLEL_MAX, TRANSFER_TIMEOUT};
use crate::nginx::Nginx;
use crate::setup::{Context, load_average, numbers, program};
use crate::side::Side;
use crate::spread::Spread;

/// Name of the artifact and of the file.
const NAME: &str = "bytes";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Ours,
    Nginx,
    /// The client checks nothing and keeps nothing.
    NginxAlone,
}

const ALL: [Source; 3] = [Source::Ours, Source::Nginx, Source::NginxAlone];

/// A round of one side.
#[derive(Clone, Copy, Debug)]
struct Fetched {
    from: Source,
    workers: usize,
    gb_per_second: f64,
    /// Of the servers.
    cpu_seconds: f64,
    /// Memory of the replica that needed most; 0 for nginx.
    peak_bytes: u64,
}

struct Bench<'a> {
    /// One file for each client, which all of its downloads overwrite; empty if downloads are
    /// discarded. Writes to new files would measure how fast the host gives memory to a virtual
    /// machine.
    files: Vec<File>,
    side: &'a Side,
    nginx: Option<&'a Nginx>,
    artifact: String,
    digest: [u8; 32],
    bytes: u64,
}

pub(crate) fn fetch(context: &Context, args: &FetchArgs) -> Result<()> {
    if !(1..=MIB_MAX).contains(&args.mib) || args.rounds == 0 {
        let hint = format!("--mib 1 to {MIB_MAX}, --rounds 1 or more");
        return Err(Failure::usage(
            format!("can't measure {} MiB in {} rounds", args.mib, args.rounds),
            hint,
        ));
    }
    let counts = numbers(&args.workers, PARALLEL_MAX, "--workers 1,2,4")?;
    let interrupt = Interrupt::install()?;
    let program = program(&args.nginx, "apt install nginx, --nginx FILE, or --nginx none")?;
    let folder = context.folder()?;
    let root = folder.path().join("root");
    let path = root.join(NAME);
    let bytes = args.mib << 20;
    std::fs::create_dir_all(&root).map_err(disk)?;
    let digest = random_file(&path, bytes)?;
    let side = Side::raftgrid(&folder.path().join("raftgrid"), false, &interrupt)?;
    let start = |program| Nginx::start(program, &folder.path().join("nginx"), &root);
    let nginx = program.as_deref().map(start).transpose()?;
    let upload = Upload { name: NAME.to_owned(), kind: "file".to_owned(), ..Upload::default() };
    let stored = client(&side)?.put_artifact(
        &upload,
        &mut File::open(&path).map_err(disk)?,
        &mut |_, _| {},
    )?;
    let files = match args.discard {
        true => Vec::new(),
        false => {
            let most = counts.iter().copied().max().unwrap_or(0);
            (0..most).map(|_| full_file(folder.path(), args.mib)).collect::<Result<Vec<_>>>()?
        }
    };
    let bench = Bench {
        files,
        side: &side,
        nginx: nginx.as_ref(),
        artifact: stored.get_artifact_id().to_owned(),
        digest,
        bytes,
    };
    let sink = if args.discard { "discarded" } else { "written over a file" };
    context.output.note(format_args!(
        "{} MiB, {sink} on both sides; {} rounds in turn; load {}",
        args.mib,
        args.rounds,
        load_average()
    ));
    let mut found = Vec::new();
    for workers in counts {
        for at in 0..=args.rounds {
            // Each side is the first as often as the others.
            let order = ALL.into_iter().cycle().skip(at as usize % ALL.len()).take(ALL.len());
            for from in order.filter(|from| *from == Source::Ours || bench.nginx.is_some()) {
                interrupt.check()?;
                let round = bench.round(from, workers)?;
                // The first round decodes the artifact and fills the caches.
                if at > 0 {
                    found.push(round);
                }
            }
        }
    }
    show(context, &side.version, nginx.as_ref().map_or("", |nginx| nginx.version.as_str()), &found);
    Ok(())
}

fn disk(error: std::io::Error) -> Failure {
    Failure::new(
        format!("failed to use a file of the benchmark: {error}"),
        "--dir DIR with more room",
    )
}

/// Makes a file of random bytes. Returns its SHA-256.
fn random_file(path: &Path, bytes: u64) -> Result<[u8; 32]> {
    let mut random = File::open("/dev/urandom").map_err(disk)?.take(bytes);
    let mut file = File::create(path).map_err(disk)?;
    let mut hash = Sha256::new();
    let mut piece = vec![0; 1 << 20];
    loop {
        let got = random.read(&mut piece).map_err(disk)?;
        if got == 0 {
            return Ok(hash.finalize().into());
        }
        hash.update(&piece[..got]);
        file.write_all(&piece[..got]).map_err(disk)?;
    }
}

/// Makes a file without a name that has `mib` MiB.
fn full_file(folder: &Path, mib: u64) -> Result<File> {
    let mut file = tempfile::tempfile_in(folder).map_err(disk)?;
    let piece = vec![1; 1 << 20];
    for _ in 0..mib {
        file.write_all(&piece).map_err(disk)?;
    }
    Ok(file)
}

fn client(side: &Side) -> Result<Client> {
    let mut config = ClientConfig::new(side.addresses());
    config.transfer_timeout = TRANSFER_TIMEOUT;
    config.name = "fetch".to_owned();
    Ok(Client::new(config)?)
}

impl Bench<'_> {
    /// The time includes the making of connections on both sides.
    fn round(&self, from: Source, workers: usize) -> Result<Fetched> {
        let clients = match from {
            Source::Ours => {
                (0..workers).map(|_| client(self.side).map(Some)).collect::<Result<Vec<_>>>()?
            }
            Source::Nginx | Source::NginxAlone => vec![None; workers],
        };
        let replicas = self.side.processes();
        replicas.iter().for_each(Process::forget_peak);
        let cpu = self.cpu_seconds(from);
        let begin = Instant::now();
        let outcomes: Vec<Result<()>> = thread::scope(|scope| {
            let one = |(at, client): (usize, Option<Client>)| {
                let file = self.files.get(at).filter(|_| from != Source::NginxAlone);
                scope.spawn(move || self.download(from, client, file))
            };
            let threads: Vec<_> = clients.into_iter().enumerate().map(one).collect();
            let joined = threads.into_iter().map(|thread| thread.join());
            joined
                .map(|it| {
                    it.unwrap_or_else(|_| {
                        Err(Failure::new(
                            "a download panicked",
                            "the same command again, and report it",
                        ))
                    })
                })
                .collect()
        });
        outcomes.into_iter().collect::<Result<()>>()?;
        let took = begin.elapsed().as_secs_f64();
        let peaks = replicas.iter().map(Process::peak_bytes).max();
        Ok(Fetched {
            from,
            workers,
            gb_per_second: self.bytes as f64 * workers as f64 / 1e9 / took,
            cpu_seconds: self.cpu_seconds(from) - cpu,
            peak_bytes: peaks.filter(|_| from == Source::Ours).unwrap_or(0),
        })
    }

    fn cpu_seconds(&self, from: Source) -> f64 {
        match from {
            Source::Ours => self.side.cpu_seconds(),
            Source::Nginx | Source::NginxAlone => self.nginx.map_or(0.0, Nginx::cpu_seconds),
        }
    }

    fn download(
        &self,
        from: Source,
        client: Option<Client>,
        mut file: Option<&File>,
    ) -> Result<()> {
        if let Some(file) = &mut file {
            file.rewind().map_err(disk)?;
        }
        let (digest, got) = match (client, self.nginx) {
            (Some(client), _) => {
                let mut sink = Sink(file);
                let head = client.get_artifact(&self.artifact, &mut sink, &mut |_, _| {})?;
                (head.digest, head.total_bytes)
            }
            (None, Some(nginx)) => {
                let mut hash = (from == Source::Nginx).then(Sha256::new);
                let got = Nginx::get(nginx.address(), NAME, &mut |data| {
                    if let Some(hash) = &mut hash {
                        hash.update(data);
                    }
                    file.as_mut().map_or(Ok(()), |file| file.write_all(data)).map_err(disk)
                })?;
                (hash.map_or(self.digest.to_vec(), |hash| hash.finalize().to_vec()), got)
            }
            (None, None) => return Err(Failure::new("nginx does not run", "--nginx FILE")),
        };
        if digest != self.digest || got != self.bytes {
            return Err(Failure::new(
                "the downloaded bytes differ from the stored ones",
                "the same command again, and report it",
            ));
        }
        Ok(())
    }
}

/// Writes to the file, or discards everything.
struct Sink<'a>(Option<&'a File>);

impl Write for Sink<'_> {
    fn write(&mut self, data: &[u8]) -> std::io::Result<usize> {
        self.0.as_mut().map_or(Ok(data.len()), |file| file.write(data))
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn show(context: &Context, version: &str, nginx: &str, found: &[Fetched]) {
    let mut rows = Vec::new();
    let mut json = Vec::new();
    let mut counts: Vec<usize> = found.iter().map(|round| round.workers).collect();
    counts.dedup();
    for workers in counts {
        let of = |from: Source| {
            found.iter().filter(move |round| round.from == from && round.workers == workers)
        };
        for from in ALL.into_iter().filter(|from| of(*from).next().is_some()) {
            let side = match from {
                Source::Ours => version.to_owned(),
                Source::Nginx => format!("{nginx}, SHA-256 by the reader"),
                Source::NginxAlone => format!("{nginx}, counted and discarded"),
            };
            let speed = Spread::from_figures(of(from).map(|round| round.gb_per_second));
            let cpu = Spread::from_figures(of(from).map(|round| round.cpu_seconds));
            let peak = of(from).map(|round| round.peak_bytes >> 20).max().unwrap_or(0);
            // The ratio of each round: what slows both sides down cancels out.
            let beside = |other: Source| {
                let pairs = of(Source::Ours).zip(of(other));
                Spread::from_figures(
                    pairs.map(|(ours, theirs)| ours.gb_per_second / theirs.gb_per_second),
                )
            };
            let ratio = (from != Source::Ours).then(|| beside(from));
            rows.push(vec![
                side.clone(),
                workers.to_string(),
                speed.digits(2),
                ratio.as_ref().map(|ratio| ratio.digits(2)).unwrap_or_default(),
                cpu.digits(2),
                if peak > 0 { peak.to_string() } else { String::new() },
            ]);
            json.push(json!({
                "side": side,
                "workers": workers,
                "gb_per_second": speed.json(),
                "ours_to_it": ratio.map(|it| it.json()),
                "server_cpu_seconds": cpu.json(), "replica_peak_mib": peak,
            }));
        }
    }
    let headers = [
        "side",
        "workers",
        "GB/s, all together",
        "ours ÷ it, same round",
        "CPU s of the servers",
        "peak MiB of a replica",
    ];
    context.output.show(&headers, rows, &Value::Array(json));
}

//! Reads the log of gRPC's C core. It is the only source for some errors, such as a connection that
//! failed in the TLS handshake. No call was made then, so no service notices it.
//!
//! gRPC has one log per process, so there is one watcher. It recognizes lines by their source file
//! and prefix, as gRPC 1.56 writes them. The tests of `controld` check that failed handshakes are
//! counted.

use std::collections::BTreeSet;

use log::{Level, LevelFilter, Log, Metadata, Record};
use parking_lot::Mutex;
use slog::{Logger, warn};

/// Distinct lines that are logged, each once, so that a client can't fill the disk with them.
const LOGGED_LINES_MAX: usize = 256;
/// Source file in which a server gives up a connection after a failed handshake.
const SERVER_FILE: &str = "chttp2_server.cc";
const HANDSHAKE_FAILED: &str = "Handshaking failed: ";
/// Prefix of a line that TLS logs on both ends of a failed handshake.
const TLS_FAILED: &str = "Handshake failed with fatal error ";

struct Watcher {
    logger: Logger,
    handshake_failed: Box<dyn Fn() + Send + Sync>,
    logged: Mutex<BTreeSet<String>>,
}

/// Logs gRPC's errors to `logger`, each once, and calls `handshake_failed` for every incoming
/// connection that fails in the handshake. Only the first call in a process has an effect.
pub fn watch(logger: Logger, handshake_failed: impl Fn() + Send + Sync + 'static) {
    let watcher =
        Watcher { logger, handshake_failed: Box::new(handshake_failed), logged: Mutex::default() };
    if log::set_boxed_logger(Box::new(watcher)).is_ok() {
        // gRPC logs failed handshakes at this level.
        log::set_max_level(LevelFilter::Debug);
        grpcio::redirect_log();
    }
}

/// Keeps gRPC's log off standard error, unless GRPC_VERBOSITY asks for it. For a program without a
/// log, which reports the errors of its calls itself.
pub fn silence() {
    if std::env::var_os("GRPC_VERBOSITY").is_none() {
        // With the level `Off`, gRPC would keep its own output. No logger is set, so the lines
        // vanish.
        log::set_max_level(LevelFilter::Error);
        grpcio::redirect_log();
    }
}

impl Watcher {
    /// Whether this line hasn't been logged before.
    fn is_new(&self, line: &str) -> bool {
        let mut logged = self.logged.lock();
        logged.len() < LOGGED_LINES_MAX && logged.insert(line.to_owned())
    }
}

impl Log for Watcher {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("grpcio")
    }

    fn log(&self, record: &Record<'_>) {
        if !record.module_path().is_some_and(|path| path.starts_with("grpcio")) {
            return;
        }
        let line = record.args().to_string();
        if let Some(why) =
            line.strip_prefix(HANDSHAKE_FAILED).filter(|_| is_from_file(record, SERVER_FILE))
        {
            (self.handshake_failed)();
            let why = explained(why);
            if self.is_new(&why) {
                warn!(self.logger, "connection refused at the handshake"; "reason" => why);
            }
        } else if line.starts_with(TLS_FAILED) {
            // The same failure again. The caller or the server logs it with an explanation.
        } else if record.level() <= Level::Warn && self.is_new(without_details(&line)) {
            warn!(self.logger, "grpc failed"; "reason" => without_details(&line));
        }
    }

    fn flush(&self) {}
}

fn is_from_file(record: &Record<'_>, file: &str) -> bool {
    record.file().is_some_and(|path| path.ends_with(file))
}

/// Removes the details at the end, because they contain the time.
fn without_details(line: &str) -> &str {
    line.split(" {").next().unwrap_or(line).trim_end()
}

/// Explains the usual TLS errors, with the original text in parentheses.
pub fn explained(why: &str) -> String {
    let why = without_details(why);
    let meaning = [
        ("PEER_DID_NOT_RETURN_A_CERTIFICATE", "the other end has no certificate"),
        ("WRONG_VERSION_NUMBER", "one end speaks TLS, the other does not"),
        ("HTTP_REQUEST", "one end speaks TLS, the other does not"),
        (
            "CERTIFICATE_VERIFY_FAILED",
            "the other end's certificate has expired, or this replica does not trust its authority",
        ),
        ("UNKNOWN_CA", "the other end does not trust the authority of this replica's certificate"),
        (
            "ALERT_CERTIFICATE_EXPIRED",
            "this replica's certificate has expired, as the other end sees it",
        ),
        ("CERTIFICATE_REQUIRED", "the other end asks for a certificate"),
        (
            "Socket closed",
            "the other end closes new connections; has one of the two tls.cert, and the other not?",
        ),
        ("Peer name", "the other end's certificate is that of another replica"),
        ("Hostname Verification", "the other end's certificate is that of another replica"),
    ];
    match meaning.iter().find(|(word, _)| why.contains(word)) {
        Some((_, meaning)) => format!("{meaning} ({why})"),
        None => why.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_errors_are_explained_without_their_time() {
        let why = "UNKNOWN:error:1000012e:SSL routines:OPENSSL_internal:WRONG_VERSION_NUMBER \
                   {created_time:\"2026-01-01\"}";
        let explained = explained(why);
        assert!(
            explained.starts_with("one end speaks TLS") && !explained.contains("2026"),
            "{explained}"
        );
        assert_eq!(super::explained("anything else {x:1}"), "anything else");
    }
}

//! Parses the output of `strace -f -ttt -xx` into the calls that change files, in the order in
//! which they ended.
//!
//! If another thread's call interrupts a call, the call has two lines: "<unfinished ...>" and "<...
//! resumed>". strace stops a thread at the beginning and the end of each call until it has written
//! the line. So a call had taken effect if its last line comes before another line. It had not
//! begun if its first line comes after that line.
//!
//! `close` counts at its first line. It frees the descriptor at once, so another thread can get the
//! same number before the `close` ends.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail};
use raftgrid_base::hex;

/// The calls that strace records.
pub const CALLS: &str = "openat,open,creat,close,dup,dup2,dup3,fcntl,lseek,write,pwrite64,\
    writev,pwritev,pwritev2,fsync,fdatasync,sync,syncfs,rename,renameat,renameat2,unlink,\
    unlinkat,rmdir,mkdir,mkdirat,link,linkat,symlink,symlinkat,ftruncate,truncate,fallocate,\
    copy_file_range,sendfile";

/// The directory in which a relative path starts: an open descriptor, or `None` for the working
/// directory.
pub type At = Option<i64>;

/// A successful call. `at` and `to_at` are the directories in which the paths start, and `fd` is
/// the descriptor. Offsets and lengths are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Opens or creates a file or directory.
    Open { at: At, path: String, create: bool, truncate: bool, append: bool, fd: i64 },
    /// Closes a descriptor.
    Close { fd: i64 },
    /// Duplicates a descriptor.
    Dup { fd: i64, new: i64 },
    /// Sets the offset of the next write.
    Seek { fd: i64, to: u64 },
    /// Writes at the current offset.
    Write { fd: i64, data: Vec<u8> },
    /// Writes at a given offset.
    WriteAt { fd: i64, at: u64, data: Vec<u8> },
    /// Makes the earlier changes of a file or directory durable.
    Sync { fd: i64 },
    /// Sets a file's length.
    Truncate { fd: i64, length: u64 },
    /// Extends a file to at least this length.
    Extend { fd: i64, length: u64 },
    /// Renames a file or directory.
    Rename { at: At, from: String, to_at: At, to: String },
    /// Creates a hard link.
    Link { at: At, from: String, to_at: At, to: String },
    /// Removes a name.
    Remove { at: At, path: String },
    /// Creates a directory.
    MakeDir { at: At, path: String },
}

/// A call and its position in the trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Line of the call's beginning.
    pub began: usize,
    /// Line of the call's end.
    pub ended: usize,
    /// Time of that line, in microseconds since 1970.
    pub at: u64,
    pub call: Call,
}

/// Returns all events of a trace. The first line has the number `first_line`.
pub fn read(text: &str, first_line: usize) -> Result<Vec<Event>> {
    let mut open: BTreeMap<&str, (usize, &str)> = BTreeMap::new();
    let mut events = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let ended = first_line + number;
        let mut words = line.splitn(3, ' ').filter(|word| !word.is_empty());
        let Some(pid) = words.next() else { continue };
        let rest = line[pid.len()..].trim_start();
        let Some((time, call_text)) = rest.split_once(' ') else { continue };
        let call_text = call_text.trim_start();
        let (began, whole) = if let Some(start) = call_text.strip_suffix("<unfinished ...>") {
            if !start.starts_with("close(") {
                open.insert(pid, (ended, start));
                continue;
            }
            (ended, format!("{start}) = 0"))
        } else if call_text.starts_with("<... close resumed>") {
            continue;
        } else if let Some(resumed) = call_text.strip_prefix("<... ") {
            let (_, end) = resumed
                .split_once("resumed>")
                .with_context(|| format!("incomplete line: {line:.120}"))?;
            let (began, start) = open
                .remove(pid)
                .with_context(|| format!("a call was resumed but never begun: {line:.120}"))?;
            (began, format!("{start}{end}"))
        } else {
            (ended, call_text.to_owned())
        };
        if let Some(call) =
            call(&whole).with_context(|| format!("failed to read line {ended}: {line:.200}"))?
        {
            events.push(Event { began, ended, at: micros(time)?, call });
        }
    }
    Ok(events)
}

/// Returns the threads that the trace shows as stopped by SIGSTOP.
pub fn stopped_threads(text: &str) -> BTreeSet<&str> {
    let stops = text.lines().filter(|line| line.ends_with("--- stopped by SIGSTOP ---"));
    stops.filter_map(|line| line.split_whitespace().next()).collect()
}

fn micros(time: &str) -> Result<u64> {
    let (seconds, fraction) = time.split_once('.').context("failed to read a time")?;
    Ok(seconds.parse::<u64>()? * 1_000_000 + fraction.parse::<u64>()?)
}

/// Parses a call. Returns `None` if it failed or changes no file.
fn call(text: &str) -> Result<Option<Call>> {
    let Some((name, rest)) = text.split_once('(') else { return Ok(None) };
    let Some((arguments, result)) = rest.rsplit_once(" = ") else { return Ok(None) };
    let arguments = arguments.trim_end().strip_suffix(')').context("no closing bracket")?;
    let result: i64 = match result.split_whitespace().next().map(|word| word.parse()) {
        Some(Ok(result)) if result >= 0 => result,
        // Some results of fcntl are hexadecimal, but those calls don't matter here.
        _ => return Ok(None),
    };
    successful_call(name, &split(arguments), result)
}

/// Interprets the arguments of a call. Returns `None` if it changes no file.
fn successful_call(name: &str, arguments: &[String], result: i64) -> Result<Option<Call>> {
    let text = |at: usize| arguments.get(at).map(|word| word.as_str()).unwrap_or_default();
    let number = |at: usize| -> Result<i64> {
        text(at).parse().with_context(|| format!("invalid number: {:.60}", text(at)))
    };
    let path = |at: usize| -> Result<String> { Ok(String::from_utf8(bytes(text(at))?)?) };
    let call = match name {
        "openat" => opened(parse_directory(text(0))?, path(1)?, text(2), result),
        "open" => opened(None, path(0)?, text(1), result),
        "creat" => opened(None, path(0)?, "O_CREAT|O_TRUNC", result),
        "close" => Call::Close { fd: number(0)? },
        "dup" | "dup2" | "dup3" => Call::Dup { fd: number(0)?, new: result },
        "fcntl" if text(1).starts_with("F_DUPFD") => Call::Dup { fd: number(0)?, new: result },
        "fcntl" | "sync_file_range" => return Ok(None),
        "lseek" => Call::Seek { fd: number(0)?, to: result as u64 },
        "write" => {
            Call::Write { fd: number(0)?, data: truncate_to_result(bytes(text(1))?, result)? }
        }
        "writev" => {
            Call::Write { fd: number(0)?, data: truncate_to_result(vector(text(1))?, result)? }
        }
        "pwrite64" => Call::WriteAt {
            fd: number(0)?,
            at: number(3)? as u64,
            data: truncate_to_result(bytes(text(1))?, result)?,
        },
        "pwritev" | "pwritev2" => Call::WriteAt {
            fd: number(0)?,
            at: number(3)? as u64,
            data: truncate_to_result(vector(text(1))?, result)?,
        },
        "fsync" | "fdatasync" => Call::Sync { fd: number(0)? },
        "ftruncate" => Call::Truncate { fd: number(0)?, length: number(1)? as u64 },
        "fallocate" if text(1).contains("KEEP_SIZE") => return Ok(None),
        "fallocate" => Call::Extend { fd: number(0)?, length: (number(2)? + number(3)?) as u64 },
        "rename" => Call::Rename { at: None, from: path(0)?, to_at: None, to: path(1)? },
        "renameat" | "renameat2" => Call::Rename {
            at: parse_directory(text(0))?,
            from: path(1)?,
            to_at: parse_directory(text(2))?,
            to: path(3)?,
        },
        "link" => Call::Link { at: None, from: path(0)?, to_at: None, to: path(1)? },
        "linkat" => Call::Link {
            at: parse_directory(text(0))?,
            from: path(1)?,
            to_at: parse_directory(text(2))?,
            to: path(3)?,
        },
        "unlink" | "rmdir" => Call::Remove { at: None, path: path(0)? },
        "unlinkat" => Call::Remove { at: parse_directory(text(0))?, path: path(1)? },
        "mkdir" => Call::MakeDir { at: None, path: path(0)? },
        "mkdirat" => Call::MakeDir { at: parse_directory(text(0))?, path: path(1)? },
        other => bail!("the model does not support the call {other}"),
    };
    Ok(Some(call))
}

fn opened(at: At, path: String, flags: &str, fd: i64) -> Call {
    let has = |flag: &str| flags.split('|').any(|word| word == flag);
    Call::Open {
        at,
        path,
        create: has("O_CREAT"),
        truncate: has("O_TRUNC"),
        append: has("O_APPEND"),
        fd,
    }
}

fn parse_directory(text: &str) -> Result<At> {
    if text == "AT_FDCWD" {
        return Ok(None);
    }
    Ok(Some(text.parse().with_context(|| format!("invalid directory descriptor: {text:.40}"))?))
}

/// Returns the bytes that were actually written, according to the call's result.
fn truncate_to_result(mut data: Vec<u8>, result: i64) -> Result<Vec<u8>> {
    let count = usize::try_from(result)?;
    if data.len() < count {
        bail!("{count} bytes were written, but the trace contains only {}", data.len());
    }
    data.truncate(count);
    Ok(data)
}

/// Splits the arguments at commas, except inside strings and brackets.
fn split(arguments: &str) -> Vec<String> {
    let mut out = vec![String::new()];
    let mut quoted = false;
    let mut depth = 0;
    for c in arguments.chars() {
        match c {
            '"' => quoted = !quoted,
            '[' | '{' if !quoted => depth += 1,
            ']' | '}' if !quoted => depth -= 1,
            ',' if !quoted && depth == 0 => {
                out.push(String::new());
                continue;
            }
            _ => {}
        }
        if let Some(last) = out.last_mut() {
            last.push(c);
        }
    }
    out.iter().map(|word| word.trim().to_owned()).collect()
}

/// Parses a string like "\x2f\x74", in which every byte is hexadecimal.
fn bytes(text: &str) -> Result<Vec<u8>> {
    if text.ends_with("...") {
        bail!("a string was cut off: {:.40}", text);
    }
    let inner =
        text.strip_prefix('"').and_then(|it| it.strip_suffix('"')).context("not a string")?;
    hex::decode(&inner.replace("\\x", "")).with_context(|| format!("invalid bytes: {text:.40}"))
}

/// Parses an array like [{iov_base="…", iov_len=5}, …] and joins its parts.
fn vector(text: &str) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    for part in text.split("iov_base=").skip(1) {
        let end = part.find(", iov_len").context("incomplete iovec")?;
        out.extend(bytes(&part[..end])?);
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_calls_are_joined_and_ordered_by_their_end() {
        let text = r#"11 100.000001 openat(AT_FDCWD, "\x2f\x61", O_RDWR|O_CREAT|O_TRUNC, 0644) = 7
12 100.000002 write(7, "\x68\x69\x21", 3 <unfinished ...>
11 100.000003 fsync(7 <unfinished ...>
12 100.000004 <... write resumed>)      = 2
11 100.000005 <... fsync resumed>)      = 0
11 100.000006 openat(AT_FDCWD, "\x2f\x62", O_RDONLY) = -1 ENOENT (No such file or directory)
11 100.000007 writev(7, [{iov_base="\x61", iov_len=1}, {iov_base="\x62\x63", iov_len=2}], 2) = 3
11 100.000008 pwrite64(7, "\x2c\x22", 2, 512) = 2
11 100.000009 unlinkat(9, "\x62", 0) = 0
11 100.000010 +++ exited with 0 +++
"#;
        let events = read(text, 1_000).unwrap();
        let open = |path: &str| Call::Open {
            at: None,
            path: path.to_owned(),
            create: true,
            truncate: true,
            append: false,
            fd: 7,
        };
        let expected = [
            (1_000, 1_000, open("/a")),
            (1_001, 1_003, Call::Write { fd: 7, data: b"hi".to_vec() }),
            (1_002, 1_004, Call::Sync { fd: 7 }),
            (1_006, 1_006, Call::Write { fd: 7, data: b"abc".to_vec() }),
            (1_007, 1_007, Call::WriteAt { fd: 7, at: 512, data: b",\"".to_vec() }),
            (1_008, 1_008, Call::Remove { at: Some(9), path: "b".to_owned() }),
        ];
        let got: Vec<(usize, usize, Call)> =
            events.into_iter().map(|it| (it.began, it.ended, it.call)).collect();
        assert_eq!(got, expected);
    }

    #[test]
    fn a_close_comes_before_the_open_that_reuses_its_descriptor() {
        let text = r#"11 100.000001 close(7 <unfinished ...>
12 100.000002 openat(AT_FDCWD, "\x2f\x61", O_WRONLY) = 7
11 100.000003 <... close resumed>)      = 0
12 100.000004 pwrite64(7, "\x68", 1, 0) = 1
"#;
        let calls: Vec<Call> = read(text, 0).unwrap().into_iter().map(|event| event.call).collect();
        assert!(
            matches!(calls[..], [Call::Close { fd: 7 }, Call::Open { .. }, Call::WriteAt { .. }]),
            "{calls:?}"
        );
    }

    #[test]
    fn truncated_and_unknown_calls_are_errors() {
        assert!(read("1 1.0 write(7, \"\\x68\"..., 300) = 300\n", 0).is_err());
        assert!(read("1 1.0 write(7, \"\\x68\", 3) = 3\n", 0).is_err());
        assert!(read("1 1.0 copy_file_range(7, NULL, 8, NULL, 5, 0) = 5\n", 0).is_err());
        assert!(read("1 1.0 <... write resumed>) = 3\n", 0).is_err());
    }
}

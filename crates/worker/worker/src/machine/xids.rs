//! Reads the errors that NVIDIA's driver writes to the kernel's log. It calls them Xids.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::OFlags;

use super::gpu_device::Reading;
use crate::limits::XID_REPORTED_MS;

pub(super) const KERNEL_LOG: &str = "/dev/kmsg";
/// Those that blame the card. Others, such as 13, 31 and 43, usually follow a bug of a program.
const CARD_XIDS: [u32; 7] = [48, 64, 74, 79, 95, 119, 120];
/// The kernel returns one record for each read, and needs room for all of it.
const RECORD_BYTES_MAX: usize = 8_192;
const READS_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct Xids {
    /// `None` if the worker may not read it.
    log: Option<File>,
    /// The newest one with its time, by the address of its card on the bus.
    found: BTreeMap<String, (u32, u64)>,
}

impl Xids {
    /// Begins at the end of the log. The card of an older error may have had its reset.
    pub(super) fn open(path: &Path) -> Self {
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let mut log = File::options().read(true).custom_flags(flags).open(path).ok();
        log.take_if(|log| log.seek(SeekFrom::End(0)).is_err());
        Self { log, found: BTreeMap::new() }
    }

    /// Gives each card without another fault its recent error.
    pub(super) fn blame(&mut self, cards: &mut [Reading], now_ms: u64) {
        self.read(now_ms);
        self.found.retain(|_, (_, at_ms)| now_ms < *at_ms + XID_REPORTED_MS);
        for card in cards.iter_mut().filter(|card| card.fault.is_none()) {
            let found = self.found.get(&card.bus_address);
            card.fault = found.map(|(xid, _)| format!("its driver has logged Xid {xid}"));
        }
    }

    fn read(&mut self, now_ms: u64) {
        let Some(log) = &mut self.log else { return };
        let mut buffer = [0; RECORD_BYTES_MAX];
        for _ in 0..READS_MAX {
            let text = match log.read(&mut buffer) {
                Ok(count @ 1..) => String::from_utf8_lossy(&buffer[..count]),
                // The kernel has overwritten some records, and goes on with the next.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => continue,
                Ok(0) | Err(_) => return,
            };
            for (address, xid) in text.lines().filter_map(parse) {
                self.found.insert(address.to_owned(), (xid, now_ms));
            }
        }
    }
}

/// Returns the address and the number in `4,9,77,-;NVRM: Xid (PCI:0000:3b:00): 79, …`.
fn parse(record: &str) -> Option<(&str, u32)> {
    let (address, rest) =
        record.split_once(';')?.1.strip_prefix("NVRM: Xid (")?.split_once("): ")?;
    let address = address.trim_start_matches("PCI:").split(['.', ' ']).next()?;
    let xid = rest.split(',').next()?.parse().ok()?;
    CARD_XIDS.contains(&xid).then_some((address, xid))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn only_a_new_error_of_the_hardware_blames_its_card() {
        let mut log = tempfile::NamedTempFile::new().expect("a file");
        let path = log.path().to_owned();
        let mut write = |address: &str, xid: u32| {
            writeln!(log, "4,9,77,-;NVRM: Xid (PCI:{address}): {xid}, pid=7, x").expect("written");
        };
        write("0000:01:00", 48);
        let mut xids = Xids::open(&path);
        write("0000:02:00", 31);
        write("0000:3b:00", 74);
        let mut faults = |now_ms| {
            let card = |it: &str| Reading { bus_address: it.to_owned(), ..Reading::default() };
            let mut cards = ["0000:01:00", "0000:02:00", "0000:3b:00"].map(card);
            xids.blame(&mut cards, now_ms);
            cards.map(|card| card.fault.unwrap_or_default())
        };
        assert_eq!(faults(0), ["", "", "its driver has logged Xid 74"]);
        assert_eq!(faults(XID_REPORTED_MS), [""; 3]);
    }
}

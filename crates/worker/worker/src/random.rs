//! Random numbers from the kernel.

use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};

/// Returns 128 random bits as hexadecimal digits.
pub(crate) fn random_token() -> String {
    format!("{:016x}{:016x}", random_u64(), random_u64())
}

/// Returns random bits from the kernel. Needs no file, so it works if too many are open.
pub(crate) fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    loop {
        match getrandom(&mut bytes, GetRandomFlags::empty()) {
            Ok(_) => return u64::from_le_bytes(bytes),
            Err(Errno::INTR) => {}
            Err(error) => panic!("Linux has getrandom since 3.17: {error}"),
        }
    }
}

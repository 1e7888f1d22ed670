//! The addresses of nodes.

use crate::v1::Node;

impl Node {
    /// Returns the address without its port.
    pub fn host(&self) -> &str {
        match self.address.rsplit_once(':') {
            Some((host, port))
                if (!host.contains(':') || host.ends_with(']'))
                    && port.bytes().all(|byte| byte.is_ascii_digit()) =>
            {
                host.trim_start_matches('[').trim_end_matches(']')
            }
            _ => &self.address,
        }
    }
}

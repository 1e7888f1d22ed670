//! The list of endpoints, and which one to try next.

use std::collections::VecDeque;
use std::time::Instant;

use crate::error::ClientError;
use crate::limits::{ENDPOINTS_MAX, PROBE_INTERVAL};

/// Endpoints in a fixed order. The preferred one is the last known leader, or the last that
/// answered.
#[derive(Debug)]
pub(crate) struct Endpoints {
    list: Vec<String>,
    preferred: usize,
    /// The endpoints that take turns to serve reads. The first one is next.
    readers: VecDeque<String>,
    /// `None` while probes run.
    probes_due: Option<Instant>,
    /// The cluster that answered the last probes, if one did.
    pub(crate) cluster_id: Option<String>,
}

impl Endpoints {
    /// Fails if the list is empty or an address isn't host:port.
    pub(crate) fn new(given: &[String]) -> Result<Self, ClientError> {
        let mut list: Vec<String> = Vec::new();
        let plain = |address: &'_ String| -> String {
            // Tolerate a URL, because etcd and others have them here.
            let address = address.trim().trim_end_matches('/');
            address.strip_prefix("http://").unwrap_or(address).to_owned()
        };
        for address in given.iter().map(plain).filter(|address| !address.is_empty()) {
            let address = address.as_str();
            if !is_address(address) {
                return Err(ClientError::Endpoints(format!("\"{address}\" is not HOST:PORT")));
            }
            if !list.iter().any(|known| known == address) {
                list.push(address.to_owned());
            }
        }
        if list.is_empty() {
            return Err(ClientError::Endpoints("the list is empty".to_owned()));
        }
        Ok(Self {
            list,
            cluster_id: None,
            preferred: 0,
            readers: VecDeque::new(),
            probes_due: Some(Instant::now() + PROBE_INTERVAL),
        })
    }

    pub(crate) fn all(&self) -> Vec<String> {
        self.list.clone()
    }

    pub(crate) fn preferred(&self) -> String {
        self.list[self.preferred].clone()
    }

    /// After a failure of `address`, prefers the one after it, unless another one is already
    /// preferred.
    pub(crate) fn failed(&mut self, address: &str) {
        if self.list[self.preferred] == address {
            self.preferred = (self.preferred + 1) % self.list.len();
        }
    }

    /// Prefers `address`, and adds it if it is new.
    pub(crate) fn prefer(&mut self, address: &str) {
        self.learn(address);
        self.prefer_known(address);
    }

    /// Like `prefer`. If the list is full, `address` replaces the endpoint that was preferred.
    pub(crate) fn switch_to(&mut self, address: &str) {
        self.prefer(address);
        if is_address(address) && self.list[self.preferred] != address {
            let replaced = std::mem::replace(&mut self.list[self.preferred], address.to_owned());
            self.remove_reader(&replaced);
        }
    }

    /// Prefers `address` if it is known.
    pub(crate) fn prefer_known(&mut self, address: &str) {
        if let Some(index) = self.list.iter().position(|known| known == address) {
            self.preferred = index;
        }
    }

    /// Adds `address` if it is host:port and new, unless the list is full.
    pub(crate) fn learn(&mut self, address: &str) {
        if is_address(address)
            && self.list.len() < ENDPOINTS_MAX
            && !self.list.iter().any(|known| known == address)
        {
            self.list.push(address.to_owned());
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn next_reader(&mut self) -> Option<String> {
        let reader = self.readers.front()?.clone();
        self.readers.rotate_left(1);
        Some(reader)
    }

    /// Also adds `address` to the list. Does nothing if it doesn't fit there.
    pub(crate) fn add_reader(&mut self, address: &str) {
        self.learn(address);
        let address = address.to_owned();
        if self.list.contains(&address) && !self.readers.contains(&address) {
            self.readers.push_back(address);
        }
    }

    pub(crate) fn remove_reader(&mut self, address: &str) {
        self.readers.retain(|reader| reader != address);
    }

    /// Returns whether probes are due. If so, the caller runs them and then calls `end_probes`.
    pub(crate) fn begin_probes(&mut self) -> bool {
        self.probes_due.take_if(|due| *due <= Instant::now()).is_some()
    }

    pub(crate) fn end_probes(&mut self) {
        self.probes_due = Some(Instant::now() + PROBE_INTERVAL);
    }
}

fn is_address(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && !host.contains(|letter: char| letter.is_whitespace() || letter == '/')
            && port.parse::<u16>().is_ok_and(|port| port != 0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_endpoint_is_followed_by_the_next_unless_a_leader_is_known() {
        let mut endpoints = Endpoints::new(&["a:1".into(), "b:2".into()]).expect("valid");
        assert_eq!(endpoints.preferred(), "a:1");
        endpoints.failed("a:1");
        assert_eq!(endpoints.preferred(), "b:2");
        endpoints.failed("a:1");
        assert_eq!(
            endpoints.preferred(),
            "b:2",
            "a late failure of another endpoint has no effect"
        );
        endpoints.prefer("c:3");
        assert_eq!((endpoints.preferred().as_str(), endpoints.count()), ("c:3", 3));
    }

    #[test]
    fn a_switch_works_also_if_the_list_is_full() {
        let mut endpoints = Endpoints::new(&["a:1".into()]).expect("valid");
        for port in 1..=2 * ENDPOINTS_MAX {
            endpoints.switch_to(&format!("b:{port}"));
            assert_eq!(
                (endpoints.preferred(), endpoints.count()),
                (format!("b:{port}"), ENDPOINTS_MAX.min(port + 1))
            );
        }
    }

    #[test]
    fn a_url_is_taken_as_an_address() {
        let endpoints = Endpoints::new(&[" http://a:1/".into(), "http://b:2".into(), "b:2".into()])
            .expect("valid");
        assert_eq!(endpoints.all(), ["a:1", "b:2"]);
    }

    #[test]
    fn invalid_addresses_are_refused() {
        assert!(Endpoints::new(&[]).is_err());
        for bad in
            ["host", "host:", ":1", "host:0", "host:99999", "a b:1", "https://host:1", "host:1/x"]
        {
            assert!(Endpoints::new(&[bad.to_owned()]).is_err(), "{bad}");
        }
    }
}

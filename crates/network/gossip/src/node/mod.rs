//! One member's part of the protocol. The caller provides datagrams and the time.
//!
//! `foca` probes members and spreads changes. It tells a new member about a random sample of the
//! others, and a sample of many workers rarely has a replica. So the new member also gets a
//! datagram with only replicas.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::BufMut;
use foca::{
    Codec, Foca, Message, NoCustomBroadcast, Notification, PeriodicParams, Runtime, State, Timer,
};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::key::{Key, TAG_BYTES};
use crate::limits::{
    DATAGRAM_BYTES_MAX, DOWN_KEPT, MEMBERS_MAX, NEWS_INTERVAL, REPAIR_INTERVAL, REPLICAS_MAX,
    SEARCH_INTERVAL, SUSPICION,
};
use crate::member::{Member, Replica, Role};
use crate::wire::{Update, Wire, WireError};

/// The first byte of a datagram with a message of `foca`.
const SWIM: u8 = 0;
/// The first byte of a datagram with a list of replicas.
const REPLICAS: u8 = 1;
const BODY_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - 1 - TAG_BYTES;

/// Why a datagram was dropped.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("it isn't gossip, or the sender has another --gossip-key-file or --cluster-name")]
    Foreign,
    #[error("it is malformed")]
    Malformed,
    #[error("the list of members is full")]
    Full,
    #[error(
        "its socket is closed or belongs to another user; members of several users need \
         --gossip-key-file"
    )]
    OtherUser,
}

impl From<WireError> for Refusal {
    fn from(_: WireError) -> Self {
        Self::Malformed
    }
}

/// Collects what `foca` wants done.
struct Effects {
    key: Key,
    now: Duration,
    datagrams: Vec<(SocketAddr, Vec<u8>)>,
    timers: BTreeMap<Duration, Vec<Timer<Member>>>,
}

impl Effects {
    fn send(&mut self, to: SocketAddr, kind: u8, body: &[u8]) {
        self.datagrams.push((to, self.key.sign([&[kind][..], body].concat())));
    }
}

impl Runtime<Member> for Effects {
    fn notify(&mut self, _: Notification<'_, Member>) {}

    fn send_to(&mut self, to: Member, data: &[u8]) {
        self.send(to.address, SWIM, data);
    }

    fn submit_after(&mut self, timer: Timer<Member>, after: Duration) {
        self.timers.entry(self.now + after).or_default().push(timer);
    }
}

/// All times are durations since any fixed moment.
pub struct Node {
    foca: Foca<Member, Wire, SmallRng, NoCustomBroadcast>,
    wire: Wire,
    effects: Effects,
    last_search: Option<Duration>,
}

fn swim_config() -> foca::Config {
    let count = |count| NonZeroUsize::new(count).expect("it is not 0");
    let every =
        |frequency, members| Some(PeriodicParams { frequency, num_members: count(members) });
    foca::Config {
        suspect_to_down_after: SUSPICION,
        remove_down_after: Some(DOWN_KEPT),
        max_packet_size: count(BODY_BYTES_MAX),
        notify_down_members: true,
        periodic_announce: every(REPAIR_INTERVAL, 1),
        periodic_announce_to_down_members: every(REPAIR_INTERVAL, 1),
        periodic_gossip: every(NEWS_INTERVAL, 3),
        ..foca::Config::simple()
    }
}

impl Node {
    pub fn new(own: Member, key: Key, random_seed: u64) -> Self {
        let wire = Wire { own_address: own.address };
        let foca = Foca::new(own, swim_config(), SmallRng::seed_from_u64(random_seed), wire);
        let effects =
            Effects { key, now: Duration::ZERO, datagrams: Vec::new(), timers: BTreeMap::new() };
        Self { foca, wire, effects, last_search: None }
    }

    /// Returns the other replicas that aren't down. Those that started last come first.
    pub fn replicas(&self) -> Vec<Replica> {
        self.replica_updates()
            .into_iter()
            .filter_map(|update| update.id().replica().cloned())
            .collect()
    }

    /// Counts the other workers that aren't down.
    pub fn workers(&self) -> usize {
        self.foca.iter_members().filter(|update| update.id().role == Role::Worker).count()
    }

    /// Returns the datagrams to send, with their destinations.
    pub fn take_datagrams(&mut self) -> Vec<(SocketAddr, Vec<u8>)> {
        std::mem::take(&mut self.effects.datagrams)
    }

    /// Runs the timers that are due. Calls `seeds` only if it needs them.
    pub fn tick(&mut self, now: Duration, seeds: impl FnOnce() -> Vec<SocketAddr>) {
        self.effects.now = now;
        while let Some(due) = self.effects.timers.first_entry().filter(|entry| *entry.key() <= now)
        {
            for timer in due.remove() {
                // After an error, `foca` starts the next probe by itself.
                let _ = self.foca.handle_timer(timer, &mut self.effects);
            }
        }
        let interval =
            if self.replica_updates().is_empty() { SEARCH_INTERVAL } else { REPAIR_INTERVAL };
        if self.last_search.is_none_or(|last| now >= last + interval) {
            self.last_search = Some(now);
            self.search(seeds());
        }
    }

    /// Announces this member to the seeds, and to replicas that were declared down. That also joins
    /// the parts of a cluster after a partition.
    fn search(&mut self, mut addresses: Vec<SocketAddr>) {
        if !self.replica_updates().is_empty() {
            addresses
                .retain(|seed| self.foca.iter_members().all(|update| update.id().address != *seed));
        }
        let is_lost =
            |update: &&Update| update.state() == State::Down && update.id().replica().is_some();
        let lost = self.foca.iter_membership_state().filter(is_lost).take(REPLICAS_MAX);
        addresses.extend(lost.map(|update| update.id().address));
        addresses.retain(|address| *address != self.wire.own_address);
        for address in addresses {
            // Fails only if the header doesn't fit, and it always does.
            let _ = self
                .foca
                .announce(Member { address, generation: 0, role: Role::Worker }, &mut self.effects);
        }
    }

    /// Answers go to the address in the signed content. So an attacker who replays a datagram can't
    /// choose who gets them.
    pub fn receive(&mut self, now: Duration, datagram: &[u8]) -> Result<(), Refusal> {
        self.effects.now = now;
        match self.effects.key.verify(datagram).ok_or(Refusal::Foreign)? {
            [SWIM, body @ ..] => self.receive_message(body),
            [REPLICAS, body @ ..] => self.receive_replicas(body),
            _ => Err(Refusal::Malformed),
        }
    }

    fn receive_message(&mut self, mut body: &[u8]) -> Result<(), Refusal> {
        let mut updates = body;
        let header = self.wire.decode_header(&mut updates)?;
        if header.src.address == self.wire.own_address {
            // A seed has led back to this member.
            return Ok(());
        }
        if !self.has_space_for(&header.src) {
            return Err(Refusal::Full);
        }
        if header.message == Message::Announce {
            self.send_replicas(header.src.address);
        }
        if self.foca.iter_membership_state().len() >= MEMBERS_MAX {
            // The updates could add members.
            body = &body[..body.len() - updates.len()];
        }
        self.foca.handle_data(body, &mut self.effects).map_err(|_| Refusal::Malformed)
    }

    fn receive_replicas(&mut self, mut body: &[u8]) -> Result<(), Refusal> {
        let mut updates = Vec::new();
        while !body.is_empty() {
            updates.push(self.wire.decode_member(&mut body)?);
        }
        updates.retain(|update| self.has_space_for(update.id()));
        self.foca
            .apply_many(updates.into_iter(), false, &mut self.effects)
            .map_err(|_| Refusal::Malformed)
    }

    /// Sends as many replicas as fit into one datagram.
    fn send_replicas(&mut self, to: SocketAddr) {
        let mut wire = self.wire;
        let mut body = Vec::<u8>::new().limit(BODY_BYTES_MAX);
        for update in self.replica_updates() {
            if wire.encode_member(update, &mut body).is_err() {
                break;
            }
        }
        self.effects.send(to, REPLICAS, body.get_ref());
    }

    fn has_space_for(&self, member: &Member) -> bool {
        let limit = MEMBERS_MAX + member.replica().map_or(0, |_| REPLICAS_MAX);
        let mut known = self.foca.iter_membership_state();
        known.len() < limit || known.any(|update| update.id().address == member.address)
    }

    fn replica_updates(&self) -> Vec<&Update> {
        let mut updates: Vec<_> =
            self.foca.iter_members().filter(|update| update.id().replica().is_some()).collect();
        updates.sort_by_key(|update| (Reverse(update.id().generation), update.id().address));
        updates.truncate(REPLICAS_MAX);
        updates
    }
}

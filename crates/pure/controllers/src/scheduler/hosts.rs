//! The nodes known to the planner, ordered by load. Combines node rows, the newest loads and what
//! was planned since. Part of the planner.
//!
//! If no task of a shape fits a node, none will fit until the node *improves*: it has more free
//! resources, moves forward in the order, or its properties change. Every improvement gets a
//! number. A search that found nothing continues with the nodes that improved since then, and a
//! search that found a node continues where it stopped. A decision therefore costs O(log n), plus
//! the improved nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use raftgrid_proto::v1::{Eligibility, Node, NodeStatus, Resources};

use crate::limits::LOAD_STEP;

pub(super) type HostId = u32;

/// Position in the load order: active tasks per slot (fixed point with 32 fractional bits, exact
/// for up to 4,096 slots), free GPUs, CPU and memory load in steps, and label. Labels are in the
/// order of node ids. `compare_load` in crate `state-machine` defines the same order for nodes that
/// fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    load: u64,
    gpus_free: u32,
    cpu: u32,
    memory: u32,
    label: u64,
}

/// Totals of resources and tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) tasks: u64,
    pub(super) slots: u64,
    pub(super) gpus: u64,
    pub(super) cpu_milli: u64,
    pub(super) memory_bytes: u64,
}

impl Usage {
    fn new(resources: &Resources, tasks: u64) -> Self {
        Self {
            tasks,
            slots: u64::from(resources.slots),
            gpus: u64::from(resources.gpus),
            cpu_milli: resources.cpu_milli,
            memory_bytes: resources.memory_bytes,
        }
    }

    /// Returns the usage of one task with this demand.
    pub(super) fn task(demand: &Resources) -> Self {
        Self::new(demand, 1)
    }

    pub(super) fn add(&mut self, other: Self) {
        self.tasks = self.tasks.saturating_add(other.tasks);
        self.slots = self.slots.saturating_add(other.slots);
        self.gpus = self.gpus.saturating_add(other.gpus);
        self.cpu_milli = self.cpu_milli.saturating_add(other.cpu_milli);
        self.memory_bytes = self.memory_bytes.saturating_add(other.memory_bytes);
    }

    pub(super) fn subtract(&mut self, other: Self) {
        self.tasks = self.tasks.saturating_sub(other.tasks);
        self.slots = self.slots.saturating_sub(other.slots);
        self.gpus = self.gpus.saturating_sub(other.gpus);
        self.cpu_milli = self.cpu_milli.saturating_sub(other.cpu_milli);
        self.memory_bytes = self.memory_bytes.saturating_sub(other.memory_bytes);
    }

    pub(super) fn resources(&self) -> Resources {
        let small = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
        Resources {
            slots: small(self.slots),
            gpus: small(self.gpus),
            cpu_milli: self.cpu_milli,
            memory_bytes: self.memory_bytes,
            ..Resources::default()
        }
    }
}

#[derive(Debug)]
pub(super) struct Host {
    /// The node's row with the newest loads. `allocated` and `active_tasks` include what is
    /// planned.
    pub(super) node: Node,
    pub(super) id: Arc<str>,
    /// Sorts hosts by node id.
    label: u64,
    /// Usage according to the row.
    base: Usage,
    /// Planned usage that is not in the row yet.
    extra: Usage,
    /// Whether the leader hears from the node.
    pub(super) reachable: bool,
    /// Position in the load order. `None`: the host takes no tasks now.
    key: Option<Key>,
    free: Usage,
    improved_at: u64,
}

impl Host {
    fn refresh(&mut self) {
        let mut sum = self.base;
        sum.add(self.extra);
        self.node.active_tasks = i32::try_from(sum.tasks).unwrap_or(i32::MAX);
        *self.node.mut_allocated() = sum.resources();
    }

    pub(super) fn takes_work(&self) -> bool {
        self.reachable
            && self.node.status == NodeStatus::HEALTHY
            && self.node.eligibility == Eligibility::ELIGIBLE
    }

    fn new_key(&self) -> Option<Key> {
        if !self.takes_work() {
            return None;
        }
        let capacity = self.node.get_capacity();
        let allocated = self.node.get_allocated();
        let active = self.node.active_tasks.max(0) as u64;
        Some(Key {
            load: (active << 32) / u64::from(capacity.slots.max(1)),
            gpus_free: capacity.gpus.saturating_sub(allocated.gpus),
            cpu: steps(self.node.cpu_usage),
            memory: steps(self.node.memory_usage),
            label: self.label,
        })
    }

    fn now_free(&self) -> Usage {
        let mut free = Usage::new(self.node.get_capacity(), 0);
        free.subtract(Usage::new(self.node.get_allocated(), 0));
        free
    }
}

fn steps(load: f64) -> u32 {
    (load / LOAD_STEP) as u32
}

/// The state of a host before a change, used to undo it.
#[derive(Debug)]
pub(super) struct Undo {
    host: HostId,
    extra: Usage,
}

#[derive(Debug, Default)]
pub(super) struct Hosts {
    list: Vec<Host>,
    vacant: Vec<HostId>,
    ids: BTreeMap<Arc<str>, HostId>,
    /// Hosts that take tasks.
    order: BTreeMap<Key, HostId>,
    /// Hosts by the number of their last improvement.
    improved: BTreeMap<u64, HostId>,
    improvements: u64,
    /// Hosts that changed and must be reindexed before the next search.
    dirty: BTreeSet<HostId>,
    /// Total capacity of all reachable hosts.
    capacity: Usage,
}

impl Hosts {
    pub(super) fn get(&self, host: HostId) -> &Host {
        &self.list[host as usize]
    }

    pub(super) fn find(&self, node_id: &str) -> Option<HostId> {
        self.ids.get(node_id).copied()
    }

    /// Returns all hosts, ordered by node id.
    pub(super) fn all(&self) -> impl Iterator<Item = (HostId, &Host)> {
        self.ids.values().map(|host| (*host, self.get(*host)))
    }

    /// Returns the total capacity of all reachable hosts.
    pub(super) fn capacity(&self) -> Usage {
        self.capacity
    }

    /// Stores the node's current row.
    pub(super) fn put(&mut self, node: &Node, reachable: bool) {
        let base = Usage::new(node.get_allocated(), node.active_tasks.max(0) as u64);
        let host = match self.find(&node.node_id) {
            Some(host) => host,
            None => self.insert(node),
        };
        if self.list[host as usize].reachable {
            self.capacity.subtract(Usage::new(self.list[host as usize].node.get_capacity(), 0));
        }
        if reachable {
            self.capacity.add(Usage::new(node.get_capacity(), 0));
        }
        let entry = &mut self.list[host as usize];
        let another = !same_node(&entry.node, node);
        entry.node = node.clone();
        entry.base = base;
        entry.reachable = reachable;
        entry.refresh();
        if another {
            self.unlist(host);
        }
        self.dirty.insert(host);
    }

    fn insert(&mut self, node: &Node) -> HostId {
        let id: Arc<str> = node.node_id.as_str().into();
        let host = Host {
            node: Node::default(),
            id: id.clone(),
            label: 0,
            base: Usage::default(),
            extra: Usage::default(),
            reachable: false,
            key: None,
            free: Usage::default(),
            improved_at: 0,
        };
        let place = match self.vacant.pop() {
            Some(place) => {
                self.list[place as usize] = host;
                place
            }
            None => {
                self.list.push(host);
                (self.list.len() - 1) as HostId
            }
        };
        self.ids.insert(id.clone(), place);
        self.label(&id, place);
        place
    }

    /// Assigns a label between those of the neighbours. If none is free, relabels all hosts.
    fn label(&mut self, id: &Arc<str>, host: HostId) {
        use Bound::{Excluded, Unbounded};
        let label = |found: Option<(&Arc<str>, &HostId)>| {
            found.map(|(_, host)| self.list[*host as usize].label)
        };
        let before = label(self.ids.range::<Arc<str>, _>((Unbounded, Excluded(id))).next_back())
            .unwrap_or(0);
        let after = label(self.ids.range::<Arc<str>, _>((Excluded(id), Unbounded)).next())
            .unwrap_or(u64::MAX);
        let between = before + (after - before) / 2;
        if between != before {
            self.list[host as usize].label = between;
            return;
        }
        let gap = u64::MAX / (self.ids.len() as u64 + 1);
        let hosts: Vec<HostId> = self.ids.values().copied().collect();
        for (n, host) in hosts.into_iter().enumerate() {
            self.unlist(host);
            self.list[host as usize].label = gap * (n as u64 + 1);
            self.dirty.insert(host);
        }
    }

    pub(super) fn remove(&mut self, node_id: &str) {
        let Some(host) = self.ids.remove(node_id) else { return };
        self.unlist(host);
        self.dirty.remove(&host);
        let entry = &mut self.list[host as usize];
        if entry.reachable {
            self.capacity.subtract(Usage::new(entry.node.get_capacity(), 0));
        }
        self.improved.remove(&entry.improved_at);
        self.vacant.push(host);
    }

    /// Records that the leader no longer hears from the node.
    pub(super) fn mark_unreachable(&mut self, host: HostId) {
        let entry = &mut self.list[host as usize];
        if entry.reachable {
            entry.reachable = false;
            self.capacity.subtract(Usage::new(entry.node.get_capacity(), 0));
            self.unlist(host);
        }
    }

    fn unlist(&mut self, host: HostId) {
        if let Some(key) = self.list[host as usize].key.take() {
            self.order.remove(&key);
        }
    }

    /// Indexes at most `limit` changed hosts. Returns `false` if more are left.
    pub(super) fn reindex_dirty(&mut self, limit: usize) -> bool {
        for _ in 0..limit {
            let Some(host) = self.dirty.first().copied() else { return true };
            self.reindex(host, true);
        }
        self.dirty.is_empty()
    }

    fn reindex(&mut self, host: HostId, may_improve: bool) {
        // If an earlier change is still waiting, this call must count as a possible improvement
        // too. Otherwise the freed resources would look as if they had always been free.
        let may_improve = self.dirty.remove(&host) || may_improve;
        let entry = &mut self.list[host as usize];
        let key = entry.new_key();
        let free = entry.now_free();
        let better = key.is_some()
            && (entry.key.is_none()
                || key < entry.key
                || free.slots > entry.free.slots
                || free.gpus > entry.free.gpus
                || free.cpu_milli > entry.free.cpu_milli
                || free.memory_bytes > entry.free.memory_bytes);
        entry.free = free;
        if key != entry.key {
            if let Some(old) = entry.key.take() {
                self.order.remove(&old);
            }
            if let Some(key) = key {
                self.order.insert(key, host);
            }
            self.list[host as usize].key = key;
        }
        if may_improve && better {
            self.improve(host);
        }
    }

    /// Makes every search that already passed the host consider it again.
    pub(super) fn improve(&mut self, host: HostId) {
        self.improvements += 1;
        let entry = &mut self.list[host as usize];
        self.improved.remove(&entry.improved_at);
        entry.improved_at = self.improvements;
        self.improved.insert(self.improvements, host);
    }

    /// Adds planned usage to the host.
    pub(super) fn take(&mut self, host: HostId, usage: Usage) -> Undo {
        let entry = &mut self.list[host as usize];
        let undo = Undo { host, extra: entry.extra };
        entry.extra.add(usage);
        entry.refresh();
        self.reindex(host, false);
        undo
    }

    /// Reverts a change. No other change of the host may lie between.
    pub(super) fn undo(&mut self, undo: Undo) {
        let entry = &mut self.list[undo.host as usize];
        entry.extra = undo.extra;
        entry.refresh();
        self.reindex(undo.host, false);
    }

    /// Temporarily removes `usage` from what the row counts. Returns the old value for `restore`.
    pub(super) fn simulate_without(&mut self, host: HostId, usage: Usage) -> Usage {
        let entry = &mut self.list[host as usize];
        let base = entry.base;
        entry.base.subtract(usage);
        entry.refresh();
        self.reindex(host, false);
        base
    }

    /// Reverts `simulate_without`.
    pub(super) fn restore(&mut self, host: HostId, base: Usage) {
        let entry = &mut self.list[host as usize];
        entry.base = base;
        entry.refresh();
        self.reindex(host, false);
    }

    /// Removes planned usage, because the plan failed or the row now contains it.
    pub(super) fn release(&mut self, host: HostId, usage: Usage) {
        let entry = &mut self.list[host as usize];
        entry.extra.subtract(usage);
        entry.refresh();
        self.dirty.insert(host);
    }

    /// Returns the first host in the load order that `fits`. Continues where the last search
    /// stopped and pauses when `probes` reaches `limit`.
    pub(super) fn search(
        &self,
        search: &mut Search,
        limit: usize,
        probes: &mut usize,
        fits: &dyn Fn(HostId, &Host) -> bool,
    ) -> SearchResult {
        let since = match search.cursor {
            // A new search visits all hosts anyway.
            Cursor::Start => self.improvements,
            Cursor::At(_) | Cursor::End => search.proved_at,
        };
        for (improvement, host) in self.improved.range((Bound::Excluded(since), Bound::Unbounded)) {
            if *probes >= limit {
                return SearchResult::Unfinished;
            }
            *probes += 1;
            search.proved_at = *improvement;
            let entry = self.get(*host);
            let Some(key) = &entry.key else { continue };
            if !search.cursor.will_reach(key) && fits(*host, entry) {
                search.cursor = Cursor::At(*key);
            }
        }
        search.proved_at = self.improvements;
        let from = match &search.cursor {
            Cursor::Start => Bound::Unbounded,
            Cursor::At(key) => Bound::Included(key),
            Cursor::End => return SearchResult::NoFit,
        };
        for (key, host) in self.order.range::<Key, _>((from, Bound::Unbounded)) {
            if *probes >= limit {
                search.cursor = Cursor::At(*key);
                return SearchResult::Unfinished;
            }
            *probes += 1;
            if fits(*host, self.get(*host)) {
                search.cursor = Cursor::At(*key);
                return SearchResult::Host(*host);
            }
        }
        search.cursor = Cursor::End;
        SearchResult::NoFit
    }

    /// Returns every host that takes tasks, in load order.
    pub(super) fn ordered(&self) -> impl Iterator<Item = (HostId, &Host)> {
        self.order.values().map(|host| (*host, self.get(*host)))
    }
}

/// Compares the properties that change only when a node is reconfigured, or a GPU is taken or
/// freed.
fn same_node(a: &Node, b: &Node) -> bool {
    a.labels == b.labels
        && a.capacity == b.capacity
        && a.region == b.region
        && a.cloud_provider == b.cloud_provider
        && a.unable == b.unable
        && a.task_types == b.task_types
        && a.legacy == b.legacy
        && a.groups == b.groups
        && a.accepted_groups == b.accepted_groups
        && a.container_engine == b.container_engine
        && a.arch == b.arch
        && a.os == b.os
        && a.gpus == b.gpus
        && a.incarnation == b.incarnation
}

/// No host before this position fits.
#[derive(Clone, Copy, Debug, Default)]
enum Cursor {
    #[default]
    Start,
    At(Key),
    End,
}

impl Cursor {
    /// Returns whether the search will still reach this key.
    fn will_reach(&self, key: &Key) -> bool {
        match self {
            Self::Start => true,
            Self::At(at) => at <= key,
            Self::End => false,
        }
    }
}

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SearchResult {
    Host(HostId),
    /// No host that takes tasks fits.
    NoFit,
    /// The search reached its limit. The next call continues there.
    Unfinished,
}

/// The saved position of a shape's search. It remains valid while hosts only gain planned usage or
/// improve.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Search {
    cursor: Cursor,
    proved_at: u64,
}

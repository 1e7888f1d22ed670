//! An amount, such as bytes of memory, that all calls of one kind share.
//!
//! A group may hold at most as much as remains free (the dynamic threshold of Choudhury and Hahne,
//! 1998). One group so gets half, two get a third each, and some is always left for the next.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::failure::{Answer, busy};

#[derive(Clone)]
pub(crate) struct Budget {
    what: &'static str,
    max: usize,
    used: Arc<Mutex<Used>>,
    /// The group that this handle charges.
    group: Option<Arc<str>>,
}

#[derive(Default)]
struct Used {
    total: usize,
    by_group: HashMap<Arc<str>, usize>,
}

/// A part of a budget. Dropping it returns the part.
pub(crate) struct Charge {
    amount: usize,
    budget: Budget,
}

/// An amount doesn't fit. The text names the limit.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct OverBudget(String);

impl Budget {
    /// `what` is a plural, such as "bytes in sessions".
    pub(crate) fn new(what: &'static str, max: usize) -> Self {
        Self { what, max, used: Arc::default(), group: None }
    }

    /// Returns the same budget for the calls of a group. With `None`, they may take all of it.
    pub(crate) fn of(&self, group: Option<&str>) -> Self {
        Self { group: group.map(Arc::from), ..self.clone() }
    }

    /// Fails with RESOURCE_EXHAUSTED if the amount doesn't fit, unless it is `reserved`.
    pub(crate) fn charge(&self, amount: usize, reserved: bool) -> Answer<Charge> {
        self.try_charge(amount, reserved).map_err(busy)
    }

    /// Like `charge`, for callers that choose the status.
    pub(crate) fn try_charge(&self, amount: usize, reserved: bool) -> Result<Charge, OverBudget> {
        let mut used = self.used.lock();
        let total = used.total + amount;
        if !reserved && total > self.max {
            return Err(OverBudget(format!("too many {} (at most {})", self.what, self.max)));
        }
        if let Some(group) = &self.group {
            let own = used.by_group.get(group).unwrap_or(&0) + amount;
            if !reserved && own > self.max - total {
                return Err(OverBudget(format!(
                    "too many {} of group {group}; the rest is kept for other groups",
                    self.what
                )));
            }
            used.by_group.insert(group.clone(), own);
        }
        used.total = total;
        Ok(Charge { amount, budget: self.clone() })
    }

    fn refund(&self, amount: usize) {
        let mut used = self.used.lock();
        used.total -= amount;
        let Some(group) = &self.group else { return };
        match used.by_group.get_mut(group) {
            Some(own) if *own > amount => *own -= amount,
            _ => {
                used.by_group.remove(group);
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn used(&self) -> usize {
        self.used.lock().total
    }
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.amount
    }

    /// Returns what is above this amount to the budget.
    pub(crate) fn reduced_to(mut self, amount: usize) -> Self {
        let freed = self.amount.saturating_sub(amount);
        self.budget.refund(freed);
        self.amount -= freed;
        self
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.refund(self.amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_group_leaves_as_much_as_it_takes() {
        let budget = Budget::new("things", 64);
        let fill = |group| {
            std::iter::from_fn(|| budget.of(group).charge(1, false).ok()).collect::<Vec<_>>()
        };
        let held = [Some("a"), Some("b"), Some("c"), None].map(fill);
        assert_eq!(held.each_ref().map(Vec::len), [32, 16, 8, 8]);
        drop(held);
        assert!(budget.used() == 0 && budget.used.lock().by_group.is_empty());
    }
}

//! Who holds memory of the account, and the [`Charge`] for each part of it.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use tokio::sync::Notify;

use super::{Account, Class, MESSAGE_FRACTION, Need, TOP_LEVEL, Usage};
use crate::node_state::decisions::log_decision;
use crate::util::byte_semaphore::BytePermit;
use crate::util::text::escape_truncated;
use crate::wire::address::Address;

/// One use of memory for one peer. Its charges share a limit, so a holder that stalls delays no other.
#[derive(Debug)]
pub(crate) struct Holder {
    account: Arc<Account>,
    need: Need,
    name: Name,
    held: AtomicU64,
    released: Notify,
}

/// A holder's name in the log.
#[derive(Debug)]
pub(super) struct Name {
    /// Goes before the address, as in "tells from".
    pub(super) what: &'static str,
    pub(super) peer: Arc<Address>,
    pub(super) method: Option<Box<str>>,
}

/// Bytes of the account. Dropping it returns them.
#[derive(Debug)]
pub(crate) struct Charge {
    holder: Arc<Holder>,
    bytes: u64,
    overdraft: Option<BytePermit<1>>,
}

/// Counts in [`Usage::waiters`].
struct Waiter<'a>(&'a Account);

impl Holder {
    pub(super) fn new(account: &Arc<Account>, need: Need, name: Name) -> Arc<Self> {
        let holder = Arc::new(Self {
            account: Arc::clone(account),
            need,
            name,
            held: AtomicU64::new(0),
            released: Notify::new(),
        });
        account.holders.lock().insert(Arc::as_ptr(&holder).addr(), Arc::downgrade(&holder));
        holder
    }

    /// For a queue that belongs to no node.
    pub(crate) fn unlimited() -> Arc<Self> {
        let name = Name { what: "", peer: Address::any().into(), method: None };
        Self::new(&Account::new(1 << 60, 0, Usage::new()), Need::Ordinary, name)
    }

    pub(crate) fn account(&self) -> &Account {
        &self.account
    }

    pub(crate) fn held(&self) -> u64 {
        self.held.load(SeqCst)
    }

    /// The numbers that decide whether it gets `bytes` more, for the log.
    pub(crate) fn describe(&self, bytes: u64) -> String {
        let (held, account, limit) = (self.held(), &self.account, self.threshold(bytes));
        format!(
            "{self} hold {held} bytes and want {bytes} more, which they get while the node uses at most {}; it uses {} of {}",
            limit.unwrap_or(0),
            account.usage.used.load(SeqCst),
            account.total,
        )
    }

    /// The numbers that decide whether it is [overfull](Self::is_overfull), for the log.
    pub(crate) fn describe_overfull(&self) -> String {
        format!(
            "{self} hold {} bytes, and are paused while the node uses more than {}; it uses {} of {}",
            self.held(),
            self.overfull_at(),
            self.account.usage.used.load(SeqCst),
            self.account.total,
        )
    }

    /// How much of the account may be in use before this holder takes a message of `bytes`.
    fn threshold(&self, bytes: u64) -> Option<u64> {
        self.threshold_as(bytes.min(self.account.total / MESSAGE_FRACTION), bytes)
    }

    /// The same if `counted` of those `bytes` count towards its share.
    fn threshold_as(&self, counted: u64, bytes: u64) -> Option<u64> {
        self.account.ceiling(self.need, self.held().saturating_add(counted)).checked_sub(bytes)
    }

    /// Whether `bytes` more are within its share.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        let has_room = Some(self.account.usage.used.load(SeqCst)) <= self.threshold(bytes);
        if !has_room {
            self.account.denied.notify_one();
        }
        has_room
    }

    /// Charges memory that is in use already, whether there is room or not.
    pub(crate) fn charge(self: &Arc<Self>, bytes: u64) -> Charge {
        let mut charge = Charge { holder: Arc::clone(self), bytes: 0, overdraft: None };
        charge.set(bytes);
        charge
    }

    /// Like [`charge`](Self::charge), but only once for all messages that share `buffer`.
    pub(crate) fn charge_shared(self: &Arc<Self>, buffer: &[u8]) -> Arc<Charge> {
        let mut shared = self.account.shared.lock();
        if shared.len() == shared.capacity() {
            shared.retain(|_, charge| charge.strong_count() > 0);
            let len = shared.len();
            shared.reserve(len);
        }
        let known = shared.entry((buffer.as_ptr().addr(), buffer.len())).or_default();
        let charge = known.upgrade().unwrap_or_else(|| self.charge(buffer.len() as u64).into());
        *known = Arc::downgrade(&charge);
        charge
    }

    /// Charges `bytes` if they are within its share.
    pub(crate) fn try_charge(self: &Arc<Self>, bytes: u64) -> Option<Charge> {
        let mut charge = self.charge(0);
        charge.try_grow(bytes, self.threshold(bytes)).then_some(charge)
    }

    /// Like [`try_charge`](Self::try_charge), but a holder that has nothing gets them unless that makes it [overfull](Self::is_overfull).
    /// It always gets an `amount` that is known to be little.
    pub(crate) fn try_charge_first(self: &Arc<Self>, amount: Option<u64>) -> Option<Charge> {
        let (account, bytes) = (&self.account, amount.unwrap_or(0));
        let is_harmless = amount.is_some_and(|bytes| account.is_little(bytes));
        let fits = is_harmless || account.usage.used.load(SeqCst) + bytes <= self.overfull_at();
        let is_first = self.held() == 0 && fits;
        if is_first { Some(self.charge(bytes)) } else { self.try_charge(bytes) }
    }

    /// Waits until `bytes` are within its share, and charges them. Cancel-safe.
    pub(crate) async fn charge_when_free(self: &Arc<Self>, bytes: u64) -> Charge {
        self.wait_for(bytes, || self.try_charge(bytes)).await
    }

    /// Repeats an `attempt` to get `bytes`, whenever this holder has released some or they are within its share. Cancel-safe.
    pub(crate) async fn wait_for<T>(&self, bytes: u64, attempt: impl Fn() -> Option<T>) -> T {
        self.wait_below(
            || self.threshold(bytes).unwrap_or(0),
            || {
                let output = attempt();
                if output.is_none() {
                    log_decision!(state = self.describe(bytes), "waiting for memory");
                }
                output
            },
        )
        .await
    }

    /// Repeats `attempt` whenever this holder has released memory, or the account's use is below `threshold`.
    async fn wait_below<T>(
        &self,
        threshold: impl Fn() -> u64,
        attempt: impl Fn() -> Option<T>,
    ) -> T {
        let _waiter = Waiter::new(&self.account);
        loop {
            let released = self.released.notified();
            if let Some(output) = attempt() {
                return output;
            }
            tokio::select! {
                biased;
                () = released => {}
                () = self.account.fallen_to(threshold(), self.need) => {}
            }
        }
    }

    /// The use at which the total is about to be exceeded: 0.8 of it for the largest holder, and up to 0.83 for smaller ones.
    fn overfull_at(&self) -> u64 {
        let (account, steps) = (&self.account, TOP_LEVEL as u64);
        let smallness = steps.min(account.halvings(self.held()) as u64);
        account.nearly_full_at() + account.total / 32 / steps * smallness
    }

    pub(crate) fn is_overfull(&self) -> bool {
        self.account.usage.used.load(SeqCst) > self.overfull_at()
    }

    /// Waits until it is not [overfull](Self::is_overfull). Cancel-safe.
    pub(crate) async fn relieved(&self) {
        self.wait_below(|| self.overfull_at(), || (!self.is_overfull()).then_some(())).await;
    }

    /// Like [`reserve`](Self::reserve), but returns `None` where that would wait.
    pub(crate) fn try_reserve(self: &Arc<Self>, class: Class, len: usize) -> Option<Charge> {
        self.try_charge(len as u64).or_else(|| {
            let overdraft = &self.account.overdrafts[class.index()];
            Some(self.overdraw(len, overdraft.try_acquire(overdraft.at_most_all(len))?))
        })
    }

    /// Waits for the memory of a whole message, so that partly received ones never wait for each other. Cancel-safe.
    pub(crate) async fn reserve(self: &Arc<Self>, class: Class, len: usize) -> Charge {
        if let Some(charge) = self.try_reserve(class, len) {
            return charge;
        }
        // Boxed, to keep the future of every message small.
        Box::pin(async {
            let overdraft = &self.account.overdrafts[class.index()];
            tokio::select! {
                biased;
                charge = self.charge_when_free(len as u64) => charge,
                permit = overdraft.acquire(overdraft.at_most_all(len)) => self.overdraw(len, permit),
            }
        })
        .await
    }

    fn overdraw(self: &Arc<Self>, len: usize, permit: BytePermit<1>) -> Charge {
        let mut charge = self.charge(len as u64);
        charge.overdraft = Some(permit);
        charge
    }

    /// Where the account counts its charges.
    fn counter(&self) -> &AtomicU64 {
        if self.need == Need::Minimum {
            &self.account.usage.minimums
        } else {
            &self.account.usage.used
        }
    }

    fn release(&self, bytes: u64) {
        let account = &self.account;
        let held = self.held.fetch_sub(bytes, SeqCst);
        let before = self.counter().fetch_sub(bytes, SeqCst);
        debug_assert!(bytes <= held.min(before), "{self} release more than they were charged");
        if account.usage.waiters.load(SeqCst) > 0 {
            self.released.notify_waiters();
            if account.wait_step(before - bytes) < account.wait_step(before) {
                account.usage.fell.notify_waiters();
            }
        }
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.account.holders.lock().remove(&std::ptr::from_ref(self).addr());
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Name { what, peer, method } = &self.name;
        write!(f, "{what} {peer}")?;
        method.iter().try_for_each(|method| write!(f, " for `{}`", escape_truncated(method, 200)))
    }
}

impl Charge {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn holder(&self) -> &Arc<Holder> {
        &self.holder
    }

    /// Follows memory that is in use already, whether there is room or not.
    pub(crate) fn set(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.holder.held.fetch_add(bytes - before, SeqCst);
            self.holder.counter().fetch_add(bytes - before, SeqCst);
        } else if bytes < before {
            self.holder.release(before - bytes);
        }
    }

    /// A charge that shrinks is not stalled, so this also leaves its overdraft to the next message.
    pub(crate) fn shrink_to(&mut self, bytes: u64) {
        if bytes < self.bytes {
            self.set(bytes);
            self.overdraft = None;
        }
    }

    /// Grows to `wanted` bytes, or by at least half of what the holder's share allows.
    pub(crate) fn grow_towards(&mut self, wanted: u64) {
        self.grow_towards_with_earned(wanted, 0);
    }

    /// Like [`grow_towards`](Self::grow_towards), but gets up to `earned` bytes as if this were its holder's only charge.
    pub(crate) fn grow_towards_with_earned(&mut self, wanted: u64, earned: u64) {
        let mut more = wanted.saturating_sub(self.bytes);
        while more > 0 && !self.try_grow(more, self.holder.threshold_as(more, more)) {
            more /= 2;
        }
        self.grow_alone_towards(wanted.min(earned));
        if self.bytes < wanted {
            let state = || self.holder.describe(wanted - self.bytes);
            log_decision!(state = state(), "granting a smaller window than the peer has requested");
        }
    }

    fn grow_alone_towards(&mut self, wanted: u64) {
        let more = wanted.saturating_sub(self.bytes);
        if more > 0 {
            let ceiling = self.holder.account.ceiling(self.holder.need, wanted);
            self.try_grow(more, ceiling.checked_sub(more));
        }
    }

    fn try_grow(&mut self, more: u64, threshold: Option<u64>) -> bool {
        let Holder { account, held, need, .. } = &*self.holder;
        debug_assert!(*need != Need::Minimum, "a minimum has no share, and another counter");
        let take = |used: u64| (Some(used) <= threshold).then(|| used + more);
        if account.usage.used.try_update(SeqCst, SeqCst, take).is_err() {
            account.denied.notify_one();
            return false;
        }
        held.fetch_add(more, SeqCst);
        self.bytes += more;
        true
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl<'a> Waiter<'a> {
    fn new(account: &'a Account) -> Self {
        account.usage.waiters.fetch_add(1, SeqCst);
        Self(account)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.usage.waiters.fetch_sub(1, SeqCst);
    }
}

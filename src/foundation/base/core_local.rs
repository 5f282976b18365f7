//! References whose counts belong to one core.
//!
//! Cloning an `Arc` writes its count. If every request clones the same one, its cache line moves between the cores each time.

use std::any::Any;
use std::cell::RefCell;
use std::ops::Deref;
use std::sync::{Arc, LazyLock};

use tokio::sync::watch;

use crate::{cores, hashed};

/// For each core. Further values are counted in their shared `Arc`.
const HELD_MAX: usize = 4096;
const NAMES_MAX: usize = 4 * HELD_MAX;

thread_local! {
    static HELD: RefCell<hashed::Map<u64, Arc<dyn Any + Send + Sync>>> = RefCell::default();
    static NAMES: RefCell<hashed::Map<u64, Arc<str>>> = RefCell::default();
}

static RELEASES: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

/// A reference to a shared value, whose clones do not touch the value's own count.
pub struct Local<T: ?Sized>(Arc<Arc<T>>);

impl<T: ?Sized + Send + Sync + 'static> Local<T> {
    /// The calling core keeps `shared` alive for some seconds, or until [`release`].
    pub fn of(shared: &Arc<T>) -> Self {
        let key = key_of(shared);
        HELD.with_borrow_mut(|held| {
            if let Some(Ok(known)) = held.get(&key).cloned().map(Arc::downcast) {
                return Self(known);
            }
            let new = Arc::new(shared.clone());
            if held.len() < HELD_MAX && cores::here().is_some() {
                held.insert(key, new.clone());
            }
            Self(new)
        })
    }
}

impl<T: ?Sized> Clone for Local<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: ?Sized> Deref for Local<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// The calling core's copy of a name from the configuration. Repeated calls return the same address, by which metrics count.
#[inline]
pub fn name(shared: &Arc<str>) -> Arc<str> {
    if cores::count() == 1 { shared.clone() } else { copy_of(shared) }
}

fn copy_of(shared: &Arc<str>) -> Arc<str> {
    let key = key_of(shared);
    NAMES.with_borrow_mut(|names| match names.get(&key) {
        // The address may have been reused for another name.
        Some(copy) if copy == shared => copy.clone(),
        None if names.len() >= NAMES_MAX => shared.clone(),
        _ => names.entry(key).insert_entry(Arc::from(&**shared)).get().clone(),
    })
}

/// A hash that differs for any two addresses.
fn key_of<T: ?Sized>(shared: &Arc<T>) -> u64 {
    let product = (Arc::as_ptr(shared).addr() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    product ^ (product >> 32)
}

/// Makes all cores drop their references, so that values which are no longer configured are freed.
pub fn release() {
    RELEASES.send_replace(());
}

/// Changes with each [`release`].
pub(crate) fn releases() -> watch::Receiver<()> {
    RELEASES.subscribe()
}

pub(crate) fn release_on_this_core() {
    drop(HELD.take());
    if NAMES.with_borrow(|names| names.len() >= NAMES_MAX) {
        drop(NAMES.take());
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::{Duration, timeout};

    use super::*;

    #[test]
    fn a_core_counts_once_in_the_shared_value() {
        cores::enter(0);
        let shared = Arc::new(7);
        let all = [Local::of(&shared), Local::of(&shared), Local::of(&shared).clone()];
        assert_eq!((Arc::strong_count(&shared), *all[2]), (2, 7));
    }

    #[tokio::test]
    async fn an_idle_core_frees_its_values_on_release() {
        let cores = cores::Cores::start().unwrap();
        let (value, mut freed) = oneshot::channel::<()>();
        let core = cores.handles().next().unwrap();
        core.spawn(async { drop(Local::of(&Arc::new(value))) }).await.unwrap();
        assert_eq!(freed.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        release();
        assert!(timeout(Duration::from_secs(5), freed).await.is_ok());
        cores.end();
    }

    #[test]
    fn a_name_is_copied_once_unless_its_address_is_reused() {
        let mut shared = Arc::<str>::from("shop");
        assert!(Arc::ptr_eq(&copy_of(&shared), &copy_of(&shared)));
        Arc::get_mut(&mut shared).unwrap().make_ascii_uppercase();
        assert_eq!(&*copy_of(&shared), "SHOP");
    }

    #[test]
    fn both_tables_are_bounded() {
        cores::enter(0);
        let names: Vec<Arc<str>> =
            (0..=NAMES_MAX).map(|number| number.to_string().into()).collect();
        assert!(names.iter().all(|name| copy_of(name) == *name && *Local::of(name) == **name));
        let sizes = || (HELD.with_borrow(hashed::Map::len), NAMES.with_borrow(hashed::Map::len));
        assert_eq!(sizes(), (HELD_MAX, NAMES_MAX));
        release_on_this_core();
        assert_eq!(sizes(), (0, 0));
    }
}

//! Upstream resources that belong to one client connection and are dropped with it, such as NTLM-authenticated connections.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

/// Beyond this many resources, the oldest is dropped.
const RESOURCES_MAX: usize = 8;

/// The resources of one client connection. Allocates nothing until the first is stored; later clones share them.
#[derive(Clone, Default)]
pub struct ClientResources(OnceLock<Arc<Resources>>);

type Resources = Mutex<Vec<Box<dyn Any + Send>>>;

impl ClientResources {
    /// From now on the client may have things of its own.
    pub fn begin(&self) {
        self.0.get_or_init(Arc::default);
    }

    pub fn is_used(&self) -> bool {
        self.0.get().is_some()
    }

    pub fn put(&self, resource: impl Any + Send) {
        let mut resources = self.0.get_or_init(Arc::default).lock();
        // Dropped behind the lock.
        let _first = (resources.len() >= RESOURCES_MAX).then(|| resources.remove(0));
        resources.push(Box::new(resource));
    }

    pub fn contains<T: Any>(&self, fits: impl Fn(&T) -> bool) -> bool {
        let Some(resources) = self.0.get() else { return false };
        resources.lock().iter().any(|resource| resource.downcast_ref().is_some_and(&fits))
    }

    /// Takes the newest thing of a kind that fits.
    pub fn take<T: Any>(&self, fits: impl Fn(&T) -> bool) -> Option<T> {
        let mut resources = self.0.get()?.lock();
        let place =
            resources.iter().rposition(|resource| resource.downcast_ref().is_some_and(&fits))?;
        resources.remove(place).downcast().ok().map(|resource| *resource)
    }
}

impl std::fmt::Debug for ClientResources {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Own").field("used", &self.is_used()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn things_are_found_by_kind_and_are_not_too_many() {
        let own = ClientResources::default();
        assert!(!own.is_used() && own.take(|_: &usize| true).is_none());
        own.put("a text");
        for number in 0..RESOURCES_MAX {
            own.put(number);
        }
        assert_eq!(own.take(|_: &&str| true), None, "it was the first");
        assert_eq!(own.take(|number| *number == 3), Some(3_usize));
        assert_eq!(own.take(|number| *number == 3), None::<usize>);
        assert!(own.is_used());
    }
}

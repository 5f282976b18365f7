//! A map with a bounded weight, which forgets the entries that were not used recently.
//!
//! It has two generations. A use moves an entry to the young one, and when that is full the old one is dropped.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;

pub struct Recent<K, V> {
    young: HashMap<K, (V, usize)>,
    old: HashMap<K, (V, usize)>,
    young_weight: usize,
    weight_max: usize,
}

impl<K: Hash + Eq, V> Recent<K, V> {
    /// An entry is kept at least until others of half of `weight_max` were used after it.
    pub fn new(weight_max: usize) -> Self {
        Self { young: HashMap::new(), old: HashMap::new(), young_weight: 0, weight_max }
    }

    /// Raises the bound to at least `weight_max`.
    pub fn grow_to(&mut self, weight_max: usize) {
        self.weight_max = self.weight_max.max(weight_max);
    }

    pub fn get<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        if let Some((key, (value, weight))) = self.old.remove_entry(key) {
            return Some(self.insert(key, value, weight));
        }
        self.young.get_mut(key).map(|(value, _)| value)
    }

    pub fn insert(&mut self, key: K, value: V, weight: usize) -> &mut V {
        self.remove(&key);
        if self.young_weight + weight > self.weight_max / 2 {
            self.old = std::mem::take(&mut self.young);
            self.young_weight = 0;
        }
        self.young_weight += weight;
        &mut self.young.entry(key).or_insert((value, weight)).0
    }

    pub fn remove(&mut self, key: &K) {
        self.old.remove(key);
        if let Some((_, weight)) = self.young.remove(key) {
            self.young_weight -= weight;
        }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        for generation in [&mut self.young, &mut self.old] {
            generation.retain(|key, (value, _)| keep(key, value));
            generation.shrink_to(generation.len() * 2);
        }
        self.young_weight = self.young.values().map(|(_, weight)| weight).sum();
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.young.iter().chain(&self.old).map(|(key, (value, _))| (key, value))
    }

    pub fn is_empty(&self) -> bool {
        self.young.is_empty() && self.old.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_in_use_survives_a_flood_and_the_weight_stays_bounded() {
        let mut recent = Recent::new(100);
        recent.insert(0, "kept", 10);
        for key in 1..1000 {
            recent.insert(key, "flood", 10);
            assert_eq!(recent.get(&0).copied(), Some("kept"));
            assert!(recent.iter().count() <= 10);
        }
        assert_eq!(recent.get(&1), None);
        recent.retain(|_, _| false);
        assert!(recent.is_empty());
    }
}

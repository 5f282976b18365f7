//! Names above a host: which of them are worth looking up, where some stand for all that is below them.

/// How many labels the names of a table have.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Depths(u128);

impl Depths {
    /// Notes the depth of `name`. False for one that is too deep to be a name at all (RFC 1035 §2.3.4).
    pub fn add(&mut self, name: &str) -> bool {
        let bit = bit(labels(name));
        self.0 |= bit;
        bit != 0
    }

    /// The depths of both tables.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The names above `host` that have a depth of the table, nearest first. A long host costs one pass.
    pub fn above(self, host: &str) -> impl Iterator<Item = &str> {
        let mut rest = (self.0 != 0).then_some(host);
        let mut left = if self.0 == 0 { 0 } else { labels(host) };
        std::iter::from_fn(move || {
            while let Some((label, parent)) = rest?.split_once('.') {
                let is_below = rest != Some(host) || !label.is_empty();
                rest = Some(parent);
                left -= 1;
                if is_below && self.0 & bit(left) != 0 {
                    return Some(parent);
                }
            }
            None
        })
    }
}

fn labels(name: &str) -> usize {
    name.bytes().filter(|byte| *byte == b'.').count() + 1
}

fn bit(labels: usize) -> u128 {
    u32::try_from(labels).ok().and_then(|labels| 1_u128.checked_shl(labels)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_above_a_host_are_those_of_known_depths() {
        let above = |names: &[&str], host: &'static str| -> Vec<&str> {
            let mut depths = Depths::default();
            for name in names {
                assert!(depths.add(name), "{name}");
            }
            depths.above(host).collect()
        };
        assert_eq!(above(&["x.test", "test"], "a.b.x.test"), ["x.test", "test"]);
        assert_eq!(above(&["x.test"], "x.test"), [""; 0]);
        assert_eq!(above(&["x.test"], ".x.test"), [""; 0]);
        assert_eq!(above(&["b.x.test"], "a.b.x.test"), ["b.x.test"]);
        assert_eq!(above(&[], "a.b"), [""; 0]);
        assert_eq!(above(&["test"], ""), [""; 0]);
        let deep = "a.".repeat(40_000);
        assert!(!Depths::default().add(&deep));
        let mut depths = Depths::default();
        depths.add("x.test");
        assert_eq!(depths.above(&(deep + "x.test")).collect::<Vec<_>>(), ["x.test"]);
    }
}

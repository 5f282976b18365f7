//! A guest's linear memory, with every access checked.

pub(crate) struct Memory<'a>(pub(crate) &'a mut [u8]);

impl Memory<'_> {
    pub(crate) fn get(&self, at: u32, length: usize) -> Option<&[u8]> {
        self.0.get(at as usize..)?.get(..length)
    }

    pub(crate) fn get_mut(&mut self, at: u32, length: usize) -> Option<&mut [u8]> {
        self.0.get_mut(at as usize..)?.get_mut(..length)
    }

    /// Writes all of `bytes`, or nothing.
    pub(crate) fn put(&mut self, at: u32, bytes: &[u8]) -> Option<()> {
        self.get_mut(at, bytes.len()).map(|place| place.copy_from_slice(bytes))
    }
}

/// A length or a count as guests take it.
pub(crate) fn size(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

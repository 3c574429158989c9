//! The simulator's only source of randomness.
//!
//! Each subsystem splits off its own named generator, so that extra draws by the network do not change what
//! the disk does.

/// A small deterministic generator (SplitMix64). Not for secrets.
#[derive(Clone, Debug)]
pub struct SimRng {
    state: u64,
}

impl SimRng {
    /// Creates a generator from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    /// Derives an independent generator for the named purpose.
    #[must_use]
    pub fn derive_rng(&self, purpose: &str) -> Self {
        let mut state = self.state ^ 0x9e37_79b9_7f4a_7c15;
        for byte in purpose.bytes() {
            state = (state ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        let mut split = Self { state };
        split.next_u64();
        split
    }

    /// Returns a uniformly distributed number.
    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A random number below `bound`.
    ///
    /// # Panics
    ///
    /// If `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(
            bound > 0,
            "the upper bound for a random number must be positive"
        );
        // The modulo bias is under 2^-32 for the small bounds used here.
        self.next_u64() % bound
    }

    /// A random number in `low..=high`.
    ///
    /// # Panics
    ///
    /// When `high` is below `low`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        assert!(
            low <= high,
            "the range for a random number needs low <= high"
        );
        low + self.below(high - low + 1)
    }

    /// Returns true with probability `times / out_of`.
    pub fn chance(&mut self, times: u64, out_of: u64) -> bool {
        self.below(out_of) < times
    }

    /// Returns a random item.
    ///
    /// # Panics
    ///
    /// If `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::SimRng;

    #[test]
    fn same_seed_gives_same_random_numbers() {
        let draw = |seed| {
            let mut random = SimRng::new(seed);
            (0..100).map(|_| random.next_u64()).collect::<Vec<_>>()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }

    #[test]
    fn derived_random_generators_are_independent() {
        let root = SimRng::new(1);
        let mut disk = root.derive_rng("disk");
        let mut network = root.derive_rng("network");
        let untouched = network.clone().next_u64();
        disk.next_u64();
        assert_eq!(network.next_u64(), untouched);
        assert_ne!(
            root.derive_rng("disk").next_u64(),
            root.derive_rng("network").next_u64()
        );
    }
}

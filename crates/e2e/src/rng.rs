//! A seeded random number generator that gives the same sequence on every machine.

/// `SplitMix64`: small, and good enough for choosing test cases.
#[derive(Clone, Debug)]
pub struct TestRng(u64);

impl TestRng {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a random `u64`.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a random number below `end`, which must not be 0.
    pub fn random_below(&mut self, end: u64) -> u64 {
        self.next_u64() % end
    }

    /// Returns `true` with probability `1 / times`.
    pub fn once_in(&mut self, times: u64) -> bool {
        self.random_below(times) == 0
    }

    /// Returns a random element of `choices`, which must not be empty.
    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random_below(choices.len() as u64) as usize].clone()
    }
}

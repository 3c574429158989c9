//! The CRC of a concatenation: of many short strings, or of two whose CRCs are known.
//!
//! A CRC is the remainder of a polynomial division over GF(2). Appending n bytes multiplies the remainder by
//! x^(8n) and adds the remainder of those bytes. The initial and final bit inversions cancel out.
//!
//! Polynomials use CRC-32C's reflected bit order: the highest bit is the coefficient of x^0.

/// The CRC-32C polynomial without its x^32 term.
const DIVISOR: u32 = 0x82f6_3b78;

/// The constant polynomial 1, in the CRC's reversed bit order.
const ONE: u32 = 1 << 31;

/// The polynomial x^8, by which a CRC is multiplied when one byte is appended.
const BYTE: u32 = ONE >> 8;

/// The CRC instruction runs three streams in parallel, but only on long inputs.
const BUFFER_BYTES: usize = 32 << 10;

/// Computes the CRC-32C of many short strings, by gathering them into long ones.
#[derive(Debug)]
pub struct BufferedCrc {
    /// The CRC of all bytes before `buffer`.
    crc: u32,
    buffer: Vec<u8>,
}

impl BufferedCrc {
    /// Continues after bytes whose CRC is `crc`; 0 for none.
    pub fn after(crc: u32) -> Self {
        let buffer = Vec::with_capacity(BUFFER_BYTES);
        Self { crc, buffer }
    }

    /// Adds the next string.
    #[inline]
    pub fn append(&mut self, bytes: &[u8]) {
        if self.buffer.len() + bytes.len() <= BUFFER_BYTES {
            self.buffer.extend_from_slice(bytes);
        } else {
            self.crc = crc32c::crc32c_append(self.value(), bytes);
            self.buffer.clear();
        }
    }

    /// The CRC of all strings so far.
    pub fn value(&self) -> u32 {
        crc32c::crc32c_append(self.crc, &self.buffer)
    }
}

/// Returns the CRC-32C of a concatenation, given the CRCs of both parts and the length of the second.
pub(crate) fn crc_of_concatenation(front: u32, back: u32, back_bytes: u64) -> u32 {
    let digits = back_bytes
        .to_le_bytes()
        .into_iter()
        .zip(&SHIFTS)
        .filter(|(digit, _)| *digit != 0);
    digits.fold(front, |crc, (digit, shifts)| {
        multiply_polynomials(crc, shifts[usize::from(digit)])
    }) ^ back
}

/// `SHIFTS[k][n]` is x^(8 * n * 256^k).
static SHIFTS: [[u32; 256]; 8] = {
    let (mut table, mut base, mut k) = ([[ONE; 256]; 8], BYTE, 0);
    while k < 8 {
        let mut n = 1;
        while n < 256 {
            table[k][n] = multiply_polynomials(table[k][n - 1], base);
            n += 1;
        }
        base = multiply_polynomials(table[k][255], base);
        k += 1;
    }
    table
};

/// Multiplies modulo the CRC polynomial.
const fn multiply_polynomials(mut a: u32, mut b: u32) -> u32 {
    let mut sum = 0;
    // Without branches, which random bits would make unpredictable.
    while a != 0 {
        sum ^= b & (a >> 31).wrapping_neg();
        // Multiply the polynomial `b` by x. In the CRC's bit order, the lowest bit holds the highest power.
        b = (b >> 1) ^ (DIVISOR & (b & 1).wrapping_neg());
        a <<= 1;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffered_crc_equals_crc_of_concatenation() {
        let message: Vec<u8> = (0..3 * BUFFER_BYTES).map(|n| (n * n / 7) as u8).collect();
        for length in [1, 17, 3000, BUFFER_BYTES, BUFFER_BYTES + 1] {
            let (front, back) = message.split_at(5);
            let mut crc = BufferedCrc::after(crc32c::crc32c(front));
            back.chunks(length).for_each(|part| crc.append(part));
            assert_eq!(crc.value(), crc32c::crc32c(&message), "{length}");
        }
    }

    #[test]
    fn combined_crc_equals_crc_of_concatenation() {
        let message: Vec<u8> = (0..3000u32).map(|n| ((n * n) >> 3) as u8).collect();
        for end in [0, 1, 2, 255, 256, 1000, 3000] {
            let whole = crc32c::crc32c(&message[..end]);
            for middle in [0, 1, 7, 255, 999, 3000] {
                let (front, back) = message[..end].split_at(middle.min(end));
                let parts = (crc32c::crc32c(front), crc32c::crc32c(back));
                assert_eq!(
                    crc_of_concatenation(parts.0, parts.1, back.len() as u64),
                    whole
                );
            }
        }
    }
}

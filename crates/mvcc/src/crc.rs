//! Combines the CRCs of two byte strings into the CRC of their concatenation.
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

/// Returns the CRC-32C of a concatenation, given the CRCs of both parts and the length of the second.
pub(crate) fn crc_of_concatenation(front: u32, back: u32, back_bytes: u64) -> u32 {
    multiply_polynomials(front, byte_shift_factor(back_bytes)) ^ back
}

/// Returns x^(8 * `exponent`), the factor that shifts a CRC by `exponent` bytes.
fn byte_shift_factor(mut exponent: u64) -> u32 {
    let (mut result, mut square) = (ONE, BYTE);
    while exponent > 0 {
        if exponent & 1 == 1 {
            result = multiply_polynomials(result, square);
        }
        square = multiply_polynomials(square, square);
        exponent >>= 1;
    }
    result
}

/// Multiplies modulo the CRC polynomial.
fn multiply_polynomials(a: u32, mut b: u32) -> u32 {
    let mut sum = 0;
    for power in 0..u32::BITS {
        if a & (ONE >> power) != 0 {
            sum ^= b;
        }
        // Multiply the polynomial `b` by x. In the CRC's bit order, the lowest bit holds the highest power.
        let carry = b & 1 == 1;
        b >>= 1;
        if carry {
            b ^= DIVISOR;
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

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

//! Marks the addresses of a Service as taken, as an API server does before it stores one.
//!
//! An API server draws node ports from a bitmap in etcd, and before 1.33 cluster IPs too. It repairs these bitmaps from
//! the Services only every three minutes, and would give a restored address to a second Service until then.
//!
//! Source: Kubernetes v1.34, `pkg/registry/core/service` (`allocator`, `portallocator`, `ipallocator`).

use std::net::IpAddr;

use prost::Message;

use super::facts::Address;
use crate::object::PROTOBUF_MAGIC;

/// No API server makes a larger bitmap.
const BITS_MAX: u128 = 1 << 20;

/// `runtime.Unknown`.
#[derive(Message)]
struct Envelope {
    #[prost(bytes, required, tag = "1")]
    type_meta: Vec<u8>,
    #[prost(message, required, tag = "2")]
    object: RangeAllocation,
    #[prost(bytes, required, tag = "3")]
    content_encoding: Vec<u8>,
    #[prost(bytes, required, tag = "4")]
    content_type: Vec<u8>,
}

#[derive(Message)]
struct RangeAllocation {
    #[prost(bytes, required, tag = "1")]
    metadata: Vec<u8>,
    /// Such as `30000-32767` or `10.96.0.0/12`.
    #[prost(string, required, tag = "2")]
    range: String,
    /// A big-endian number, whose lowest bit stands for the first address.
    #[prost(bytes, required, tag = "3")]
    bitmap: Vec<u8>,
}

/// Returns the stored bitmap with those of the `addresses` that are in its range, or `None` if that changes nothing.
pub(super) fn reserve<'a>(
    value: &[u8],
    addresses: impl Iterator<Item = &'a Address>,
) -> Option<Vec<u8>> {
    let mut envelope = Envelope::decode(value.strip_prefix(PROTOBUF_MAGIC)?).ok()?;
    let RangeAllocation { range, bitmap, .. } = &mut envelope.object;
    let before = bitmap.clone();
    bitmap.reverse();
    for offset in addresses.filter_map(|it| offset_in(range, it)) {
        bitmap.resize(bitmap.len().max(offset / 8 + 1), 0);
        bitmap[offset / 8] |= 1 << (offset % 8);
    }
    bitmap.reverse();
    (*bitmap != before).then(|| [PROTOBUF_MAGIC, &envelope.encode_to_vec()].concat())
}

fn offset_in(range: &str, address: &Address) -> Option<usize> {
    let (first, last, number) = match address {
        Address::NodePort(port) => {
            let (first, last) = range.split_once('-')?;
            (first.parse().ok()?, last.parse().ok()?, *port as u128)
        }
        Address::Ip(ip) => {
            let (network, length) = range.split_once('/')?;
            let ((network, bits), (ip, ip_bits)) = (number_of(network)?, number_of(ip)?);
            let host_bits = bits.checked_sub(length.parse().ok()?)?;
            let hosts = 1_u128.checked_shl(host_bits).filter(|_| bits == ip_bits)? - 1;
            // The address of the network itself has no bit.
            (network.checked_add(1)?, network | hosts, ip)
        }
    };
    let offset = number.checked_sub(first)?;
    (number <= last && offset < BITS_MAX).then_some(offset as usize)
}

/// Also returns the number of bits in an address of its family.
fn number_of(ip: &str) -> Option<(u128, u32)> {
    Some(match ip.parse().ok()? {
        IpAddr::V4(ip) => (ip.to_bits().into(), 32),
        IpAddr::V6(ip) => (ip.to_bits(), 128),
    })
}

#[cfg(test)]
mod tests {
    use super::{Address, reserve};

    fn stored(range: &str, bitmap: &[u8]) -> Vec<u8> {
        let field = |tag: u8, bytes: &[u8]| [&[tag, bytes.len() as u8], bytes].concat();
        let object = [
            b"\n\0",
            &field(18, range.as_bytes())[..],
            &field(26, bitmap),
        ]
        .concat();
        let kind = b"k8s\0\n\x15\n\x02v1\x12\x0fRangeAllocation";
        [kind, &field(18, &object)[..], b"\x1a\0\"\0"].concat()
    }

    #[test]
    fn each_bitmap_gets_the_bits_of_its_own_addresses() {
        let ports = [29999, 30000, 30017, 32768].map(Address::NodePort);
        let ips = ["10.96.0.0", "10.96.0.10", "10.97.0.1", "fd00::3"];
        let ips = ips.map(|it| Address::Ip(it.to_owned()));
        let all = || ports.iter().chain(&ips);
        for (range, after) in [
            ("30000-32767", &[2, 0, 0x81][..]),
            ("10.96.0.0/16", &[2, 0x80]),
            ("fd00::/108", &[0x84]),
        ] {
            let after = stored(range, after);
            assert_eq!(
                reserve(&stored(range, &[0x80]), all()).as_ref(),
                Some(&after)
            );
            assert_eq!(reserve(&after, all()), None, "{range}");
        }
        for range in ["", "10.0.0.0/33", "::/0", "1-2"] {
            assert_eq!(reserve(&stored(range, &[1]), all()), None, "{range}");
        }
    }
}

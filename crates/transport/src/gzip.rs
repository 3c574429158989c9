//! gzip for gRPC messages and HTTP responses.

use std::io::{Read, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;

use crate::{Code, HttpRequest, HttpResponse, Status};

/// Compresses with gzip at the fastest level.
#[must_use]
pub fn compress(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let written = encoder.write_all(bytes).and_then(|()| encoder.finish());
    written.expect("gzip compression into memory must not fail")
}

/// Decompresses a gRPC message, and stops as soon as it exceeds `bytes_max`.
/// Source of codes and texts: grpc-go v1.82.1 `rpc_util.go`, `decompress`.
pub(crate) fn decompress(message: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    let mut plain = Vec::new();
    let mut decoder = MultiGzDecoder::new(message).take((bytes_max as u64).saturating_add(1));
    if let Err(error) = decoder.read_to_end(&mut plain) {
        let text = format!("grpc: failed to decompress the message: {error}");
        return Err(Status::new(Code::Internal, text));
    }
    if plain.len() > bytes_max {
        let text =
            format!("grpc: received message after decompression larger than max {bytes_max}");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    // The decompressed request may be kept for long, so it must not hold spare capacity.
    Ok(plain.into_boxed_slice().into())
}

/// Compresses an HTTP response if the request accepts gzip.
#[must_use]
pub fn compress_if_accepted(request: &HttpRequest, mut response: HttpResponse) -> HttpResponse {
    if request.header("accept-encoding").is_some_and(accepts_gzip) {
        response.body = compress(&response.body).into();
        response = response
            .with_header("Content-Encoding", "gzip")
            .with_header("Vary", "Accept-Encoding");
    }
    response
}

/// Whether an `Accept-Encoding` header names gzip with a weight above zero.
fn accepts_gzip(header: &str) -> bool {
    header.split(',').any(|coding| {
        let (name, parameter) = coding.split_once(';').unwrap_or((coding, "q=1"));
        let weight = parameter
            .split_once('=')
            .and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_some_and(|weight| weight > 0.0)
    })
}

#[cfg(test)]
mod tests {
    use super::{Code, accepts_gzip, compress, decompress};

    #[test]
    fn gzip_decompression_stops_at_the_size_limit() {
        let code = |message: &[u8], bytes_max| decompress(message, bytes_max).unwrap_err().code();
        let message = compress(&[7; 100_000]);
        assert_eq!(decompress(&message, 100_000).unwrap(), vec![7; 100_000]);
        assert_eq!(code(&message, 99_999), Code::ResourceExhausted);
        assert_eq!(code(&message.repeat(2), 100_000), Code::ResourceExhausted);
        let truncated = &message[..message.len() - 1];
        assert_eq!(code(truncated, 100_000), Code::Internal);
        assert_eq!(
            code(truncated, 10),
            Code::ResourceExhausted,
            "the end is never read"
        );
    }

    #[test]
    fn accept_encoding_requires_nonzero_gzip_weight() {
        for header in ["gzip", "br, GZIP", "identity;q=0.1, gzip ; q=0.5"] {
            assert!(accepts_gzip(header), "{header}");
        }
        for header in ["", "br", "gzip;q=0", "gzip; q=0.0, br", "gzipped"] {
            assert!(!accepts_gzip(header), "{header}");
        }
    }
}

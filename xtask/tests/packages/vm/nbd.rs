//! The server's side of the Network Block Device protocol, as far as QEMU needs it.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;

/// The "oldstyle" handshake, in which the client says nothing.
const GREETING: &[u8] = b"NBDMAGIC\x00\x00\x42\x02\x81\x86\x12\x53";
const GREETING_PADDING: [u8; 124] = [0; 124];
/// `NBD_FLAG_HAS_FLAGS` and `NBD_FLAG_SEND_FLUSH`. Without further flags, a flush is the only way to make a write durable.
const FEATURES: u32 = 1 | 4;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;
const EIO: u32 = 5;

pub(super) enum Request {
    Read { offset: u64, bytes: usize },
    Write { offset: u64, data: Vec<u8> },
    Flush,
}

/// Passes one request at a time to `execute`, which returns the data of a read. Ends when the client disconnects.
pub(super) fn serve(
    mut client: &UnixStream,
    disk_bytes: u64,
    execute: impl Fn(Request) -> io::Result<Vec<u8>>,
) -> io::Result<()> {
    let (size, features) = (disk_bytes.to_be_bytes(), FEATURES.to_be_bytes());
    client.write_all(&[GREETING, &size, &features, &GREETING_PADDING].concat())?;
    loop {
        let magic = u32::from_be_bytes(read_array(client)?);
        assert_eq!(magic, REQUEST_MAGIC, "not an NBD request");
        let command = u32::from_be_bytes(read_array(client)?);
        let cookie: [u8; 8] = read_array(client)?;
        let offset = u64::from_be_bytes(read_array(client)?);
        let bytes = u32::from_be_bytes(read_array(client)?) as usize;
        let request = match command {
            0 => Request::Read { offset, bytes },
            1 => {
                let mut data = vec![0; bytes];
                client.read_exact(&mut data)?;
                Request::Write { offset, data }
            }
            2 => return Ok(()),
            3 => Request::Flush,
            _ => panic!("the client uses a feature that was not offered: {command:#x}"),
        };
        let (error, data) = execute(request).map_or((EIO, Vec::new()), |data| (0, data));
        let (magic, error) = (REPLY_MAGIC.to_be_bytes(), error.to_be_bytes());
        client.write_all(&[&magic[..], &error, &cookie, &data].concat())?;
    }
}

fn read_array<const BYTES: usize>(mut client: &UnixStream) -> io::Result<[u8; BYTES]> {
    let mut array = [0; BYTES];
    client.read_exact(&mut array)?;
    Ok(array)
}

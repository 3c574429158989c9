//! A member's disk, which the test can stall at a chosen flush and then cut off from power.
//!
//! A stalled disk is only a slow one to the guest. It keeps the member in the step that it has reached, so the moment of
//! a power cut does not depend on timing.

use std::fs::File;
use std::io;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;

use anyhow::Result;
use kvorum_e2e::rng::TestRng;
use tempfile::TempDir;

use super::nbd::{self, Request};
use super::write_cache::CachedImage;
use crate::artifacts;

const DISK_BYTES: u64 = 1 << 30;
const SECTOR_BYTES: usize = 512;

#[derive(Clone, Copy, Debug)]
pub(super) enum FileSystem {
    Ext4,
    Xfs,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Running,
    /// Runs until it is sent a sector that is full of `marker`, and then counts the flushes.
    Watching {
        marker: u8,
        flushes: u64,
    },
    /// Completes this many flushes, and stalls at the next.
    Counting {
        flushes: u64,
    },
    /// Requests wait.
    Stalled,
    /// Requests fail.
    Off,
}

impl Mode {
    fn on_request(self, request: &Request) -> Self {
        match (self, request) {
            (Self::Watching { marker, flushes }, Request::Write { data, .. })
                if (data.chunks(SECTOR_BYTES)).any(|it| it == [marker; SECTOR_BYTES]) =>
            {
                Self::Counting { flushes }
            }
            (Self::Counting { flushes }, Request::Flush) => match flushes.checked_sub(1) {
                Some(flushes) => Self::Counting { flushes },
                None => Self::Stalled,
            },
            _ => self,
        }
    }
}

struct State {
    mode: Mode,
    image: CachedImage,
}

struct Device {
    state: Mutex<State>,
    mode_changed: Condvar,
}

impl Device {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the disk's thread has panicked")
    }

    fn execute(&self, request: Request) -> io::Result<Vec<u8>> {
        let mut state = self.lock();
        state.mode = state.mode.on_request(&request);
        let is_stalled = |state: &mut State| state.mode == Mode::Stalled;
        let state = self.mode_changed.wait_while(state, is_stalled);
        let mut state = state.expect("the test has panicked");
        match request {
            _ if state.mode == Mode::Off => return Err(io::Error::other("no power")),
            Request::Read { offset, bytes } => return state.image.read(offset, bytes),
            Request::Write { offset, data } => state.image.write(offset, &data)?,
            Request::Flush => state.image.flush(),
        }
        Ok(Vec::new())
    }
}

pub(super) struct Disk {
    device: Arc<Device>,
    folder: TempDir,
}

impl Disk {
    /// Formats a disk, and serves it until the test's process ends.
    pub(super) fn new(file_system: FileSystem) -> Result<Self> {
        let folder = TempDir::new()?;
        let path = folder.path().join("image");
        let file = File::create_new(&path)?;
        file.set_len(DISK_BYTES)?;
        let (mkfs, options) = match file_system {
            FileSystem::Ext4 => ("mkfs.ext4", "-q -E lazy_itable_init=0"),
            FileSystem::Xfs => ("mkfs.xfs", "-q"),
        };
        artifacts::run(Command::new(mkfs).args(options.split(' ')).arg(path))?;
        let (mode, image) = (Mode::Running, CachedImage::new(file));
        let device = Arc::new(Device {
            state: Mutex::new(State { mode, image }),
            mode_changed: Condvar::new(),
        });
        let served = Arc::clone(&device);
        let disk = Self { device, folder };
        let listener = UnixListener::bind(disk.socket())?;
        thread::spawn(move || {
            for qemu in listener.incoming().flatten() {
                // The connection breaks when QEMU is killed.
                let _ = nbd::serve(&qemu, DISK_BYTES, |request| served.execute(request));
            }
        });
        Ok(disk)
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.folder.path().join("socket")
    }

    pub(super) fn mode(&self) -> Mode {
        self.device.lock().mode
    }

    pub(super) fn set_mode(&self, mode: Mode) {
        self.device.lock().mode = mode;
        self.device.mode_changed.notify_all();
    }

    /// Turns the disk off. Returns the number of blocks that its cache has lost.
    pub(super) fn lose_power(&self, rng: &mut TestRng) -> io::Result<usize> {
        self.set_mode(Mode::Off);
        self.device.lock().image.lose_power(rng)
    }
}

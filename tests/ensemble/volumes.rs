//! Dedicated file systems for servers: an ext4 image on a loop device that can lose power, or a
//! small tmpfs that can fill up. A volume is unmounted on drop.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// The ext4 shutdown ioctl. Its flags select whether the journal is flushed first or discarded.
const EXT4_IOC_SHUTDOWN: libc::Ioctl = 0x8004_587d;
static LOGFLUSH: u32 = 1;
static NOLOGFLUSH: u32 = 2;
/// The ioctls that freeze and thaw a file system. Writes block while it is frozen.
const FIFREEZE: libc::Ioctl = 0xc004_5877_u32 as libc::Ioctl;
const FITHAW: libc::Ioctl = 0xc004_5878_u32 as libc::Ioctl;

/// A mounted file system.
pub(crate) struct Volume {
    /// The backing file, or `None` for tmpfs.
    image: Option<PathBuf>,
    mount: PathBuf,
    /// The tmpfs that holds the backing file, unless that is on the disk.
    _image_store: Option<Box<Volume>>,
    _dir: tempfile::TempDir,
}

/// Hides this process's mounts from other programs. One that created a mount namespace, as a
/// container or a service does, would otherwise keep a volume alive across its loss of power. Call
/// before any thread starts.
pub(crate) fn enter_private_namespace() {
    // SAFETY: a plain system call without pointers. It fails without root, as mounting then does.
    if unsafe { libc::unshare(libc::CLONE_NEWNS) } == 0 {
        // Unmounts must still arrive from the host, and reach the namespaces of `ip netns exec`. In a
        // chroot, the root is no mount point and this fails.
        if let Err(error) = run("mount", &["--make-rslave", "--make-rshared", "/"]) {
            eprintln!("other programs may see the test volumes: {error}");
        }
    }
}

fn run(program: &str, words: &[&str]) -> Result<(), String> {
    let output = Command::new(program)
        .args(words)
        .output()
        .map_err(|error| format!("{program}: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr)
        .trim()
        .replace('\n', ", ");
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{program} {}: {stderr}", words.join(" ")))
    }
}

impl Volume {
    /// Creates and mounts an ext4 image of `mib` MiB.
    ///
    /// The image is in memory if the disk is to be spared the zeros of log segments. The same data
    /// survives a power loss either way, because the file system inside the image decides that.
    pub(crate) fn on_loop_device(mib: u64) -> Result<Volume, String> {
        let mut volume = Volume::prepare()?;
        let mut image = volume._dir.path().join("image");
        if crate::process::zeros::spares_disk() {
            let store = Volume::in_memory(mib)?;
            image = store.path().join("image");
            volume._image_store = Some(Box::new(store));
        }

        let sized = File::create(&image).and_then(|file| file.set_len(mib << 20));
        sized.map_err(|error| format!("{}: {error}", image.display()))?;
        run("mkfs.ext4", &["-q", "-F", "-m", "0", path(&image)])?;
        volume.image = Some(image);
        volume.mount()?;
        Ok(volume)
    }

    /// Mounts a tmpfs of `mib` MiB.
    pub(crate) fn in_memory(mib: u64) -> Result<Volume, String> {
        let volume = Volume::prepare()?;
        run(
            "mount",
            &[
                "-t",
                "tmpfs",
                "-o",
                &format!("size={mib}m"),
                "tmpfs",
                path(&volume.mount),
            ],
        )?;
        Ok(volume)
    }

    fn prepare() -> Result<Volume, String> {
        let dir = crate::process::data_dir();
        let mount = dir.path().join("mount");
        std::fs::create_dir(&mount).map_err(|error| format!("{}: {error}", mount.display()))?;
        Ok(Volume {
            image: None,
            mount,
            _image_store: None,
            _dir: dir,
        })
    }

    fn mount(&self) -> Result<(), String> {
        let image = self.image.as_ref().expect("the volume has a backing file");
        // Without `discard`, deleted files would keep their memory.
        run(
            "mount",
            &["-o", "loop,discard", path(image), path(&self.mount)],
        )
    }

    pub(crate) fn path(&self) -> &Path {
        &self.mount
    }

    /// Simulates power loss: discards unsynced data and lets no further write reach stable storage.
    pub(crate) fn power_off(&self) -> io::Result<()> {
        request(&File::open(&self.mount)?, EXT4_IOC_SHUTDOWN, &NOLOGFLUSH)
    }

    /// Makes every further read and write fail with EIO.
    pub(crate) fn fail(&self) -> io::Result<()> {
        request(&File::open(&self.mount)?, EXT4_IOC_SHUTDOWN, &LOGFLUSH)
    }

    /// Blocks all writes until the returned guard is dropped. Even SIGKILL cannot end a blocked
    /// process.
    pub(crate) fn freeze(&self) -> io::Result<Frozen> {
        let mount = File::open(&self.mount)?;
        request(&mount, FIFREEZE, &0)?;
        Ok(Frozen { mount })
    }

    /// Remounts the file system, which recovers from its journal. All processes that used it must
    /// have exited.
    pub(crate) fn power_on(&self) {
        // The kernel may still be closing the files of a process that was killed.
        let deadline = Instant::now() + Duration::from_secs(20);
        while let Err(what) = run("umount", &[path(&self.mount)]) {
            assert!(Instant::now() < deadline, "{what}");
            std::thread::sleep(Duration::from_millis(50));
        }
        self.mount().expect("the volume can be remounted");
    }

    /// Consumes all free space until the returned guard is dropped.
    pub(crate) fn fill(&self) -> Filling {
        let file = self.mount.join("filling");
        let mut out = File::create(&file).expect("an empty file fits");
        let block = vec![b'x'; 1 << 16];
        while io::Write::write_all(&mut out, &block).is_ok() {}
        Filling { file }
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // After a failed test, servers may still be using the volume.
        let _ = run("umount", &[path(&self.mount)])
            .or_else(|_| run("umount", &["-l", path(&self.mount)]));
    }
}

fn request(file: &File, request: libc::Ioctl, argument: &u32) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the argument points to a u32, which these requests read
    // or ignore.
    let failed = unsafe { libc::ioctl(file.as_raw_fd(), request, &raw const *argument) } != 0;
    if failed {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// Guard that keeps a volume frozen.
pub(crate) struct Frozen {
    mount: File,
}

impl Drop for Frozen {
    fn drop(&mut self) {
        request(&self.mount, FITHAW, &0).expect("the volume can be thawed");
    }
}

/// Guard that keeps a volume full.
pub(crate) struct Filling {
    file: PathBuf,
}

impl Drop for Filling {
    fn drop(&mut self) {
        std::fs::remove_file(&self.file).expect("the file is there");
    }
}

fn path(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}

/// Returns the reason why power loss cannot be simulated on this machine, or `None` if it can.
pub(crate) fn missing_power_loss() -> Option<String> {
    static WHY: OnceLock<Option<String>> = OnceLock::new();
    let probe = || -> Result<(), String> {
        let volume = Volume::on_loop_device(16)?;
        let file = volume.path().join("unsynced");
        std::fs::write(&file, b"x").map_err(|error| error.to_string())?;
        volume
            .power_off()
            .map_err(|error| format!("a file system cannot be shut down: {error}"))?;
        volume.power_on();
        let kept = std::fs::read(&file).is_ok_and(|bytes| !bytes.is_empty());
        if kept {
            Err("unsynced data survives the shutdown of a file system".into())
        } else {
            Ok(())
        }
    };
    WHY.get_or_init(|| probe().err()).clone()
}

/// Returns the reason why a tmpfs cannot be mounted on this machine, or `None` if it can.
pub(crate) fn missing_tmpfs() -> Option<String> {
    Volume::in_memory(1).err()
}

/// Returns the reason why a file system cannot be frozen on this machine, or `None` if it can.
pub(crate) fn missing_freeze() -> Option<String> {
    let probe = || -> Result<(), String> {
        let volume = Volume::on_loop_device(16)?;
        volume
            .freeze()
            .map(drop)
            .map_err(|error| format!("a file system cannot be frozen: {error}"))
    };
    probe().err()
}

//! Facts about the change files that must outlast the files themselves. Each is an empty file,
//! which needs no block on a full disk.

use falconer_log::disk::Disk;

pub(super) struct FlagFile {
    name: &'static str,
    is_set: bool,
    is_stored: bool,
}

impl FlagFile {
    pub(super) fn open<D: Disk>(disk: &D, name: &'static str) -> FlagFile {
        let is_set = matches!(disk.open(name), Ok(Some(_)));
        FlagFile {
            name,
            is_set,
            is_stored: is_set,
        }
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set
    }

    /// If the file cannot be created, the next call tries again.
    pub(super) fn set_if<D: Disk>(&mut self, disk: &D, condition: bool) {
        self.is_set |= condition;
        self.is_stored = self.is_stored || (self.is_set && disk.create(self.name).is_ok());
    }

    pub(super) fn clear<D: Disk>(&mut self, disk: &D) {
        self.is_set = false;
        self.is_stored = self.is_stored && disk.remove(self.name).is_err();
    }
}

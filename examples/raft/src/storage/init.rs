//! Stores the operator's declaration that a node has never run before.

use std::io;

use crate::proto::Disks;
use crate::storage::log_tables::LogTables;
use crate::storage::{Application, Storage, format};

impl Storage {
    /// Declares that the node that will use this storage has never run with other storage. Each initial member
    /// needs this once to [start a cluster](crate::Node::initialize). This method blocks until the declaration
    /// is on disk.
    ///
    /// Call this only on an operator's explicit request, and never as part of starting a node. If the node
    /// has in fact lost its data, it can start a second cluster, and acknowledged writes can be lost.
    ///
    /// # Errors
    ///
    /// Fails without changing anything if a node has voted or stored an entry here, if its peers have found
    /// that it has run with other storage, or if [`Node::start`](crate::Node::start) would reject the files.
    pub fn init(self, application: &impl Application) -> io::Result<()> {
        self.init_for(application.data_format())
    }

    fn init_for(self, program: Option<&str>) -> io::Result<()> {
        let log = LogTables::new(format::open_unused(self.log, self.state, program)?, true);

        let disks = log.disks()?.unwrap_or_default();
        if disks.had_other_disk {
            return Err(io::Error::other(common::init::LOST));
        }

        // Keep the record of an earlier rejection.
        log.save_disks(&Disks { is_vouched: true, ..disks })
    }
}

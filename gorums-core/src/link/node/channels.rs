//! The channels that a node owns, and the tasks that serve them.

use std::mem::DropGuard;
use std::sync::{Arc, Weak};

use tokio::runtime;

use crate::link::channel::Channel;
use crate::link::dial::claims::Listing;
use crate::link::dial::{ChannelTaskFactory, MakeChannelTask};
use crate::link::node::directory::Directory;
use crate::util::ordered::OrderedMap;
use crate::util::sync::Mutex;

/// Opens a node's channels on demand, and starts their tasks.
pub(super) struct NodeChannels {
    directory: Arc<Directory>,
    /// The record of which servers the node has connected to. `None` unless this process dials the node.
    pub(super) listing: Option<Arc<Listing>>,
    /// The factory for channel tasks, and the runtime on which they all run, even if an order key is first
    /// used on another runtime. Only the tasks keep the factory alive, so a closed node does not retain the
    /// user's services or connector.
    task_factory: Option<(Weak<MakeChannelTask>, runtime::Handle)>,
    /// The channels for order keys other than 0.
    by_order_key: Mutex<OrderedMap<u8, Arc<Channel>>>,
}

impl NodeChannels {
    /// Starts the main channel's task, unless there is no `task_factory`.
    pub(super) fn start(
        directory: Arc<Directory>,
        main_channel: &Arc<Channel>,
        task_factory: Option<&ChannelTaskFactory>,
        listing: Option<Arc<Listing>>,
    ) -> Self {
        let task_factory = task_factory.map(|factory| (Arc::downgrade(factory), runtime::Handle::current()));
        let channels = Self { directory, listing, task_factory, by_order_key: Mutex::default() };

        channels.spawn_channel_task(main_channel);
        channels
    }

    /// Removes the node from its directory, and closes all of its channels.
    pub(super) fn close(&self, main_channel: &Arc<Channel>) {
        self.directory.remove(main_channel);

        let by_order_key = std::mem::take(&mut *self.by_order_key.lock());
        by_order_key.values().for_each(|channel| channel.close());
        main_channel.close();
    }

    pub(super) fn get_or_open_channel(&self, main_channel: &Channel, order_key: u8) -> Arc<Channel> {
        let open = || {
            let channel = main_channel.new_for_order_key(order_key);
            self.spawn_channel_task(&channel);
            channel
        };
        self.by_order_key.lock().get_or_insert_with(order_key, open).clone()
    }

    fn spawn_channel_task(&self, channel: &Arc<Channel>) {
        let Some((factory, runtime)) = &self.task_factory else { return };

        // Close the channel when its task ends or is dropped, even if the task never ran.
        let guard = DropGuard::new(channel.clone(), |channel| {
            channel.on_task_dropped();
            channel.close_and_fail_queued(None);
        });

        // Do not upgrade the weak `factory` reference once the pool is closing. The upgraded reference could
        // be the last one, and dropping it would drop the user's connector and services under a lock.
        let is_open = !channel.pool().closing().is_cancelled();
        let Some(factory) = is_open.then(|| factory.upgrade()).flatten() else { return };

        let task = factory(channel.clone());
        let _runtime = runtime.enter();
        self.directory.pool.spawn(async move {
            task.await;
            drop((factory, guard));
        });
    }
}

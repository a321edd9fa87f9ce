//! A worker that runs blocking disk jobs one at a time.

use std::io;
use std::sync::Arc;
use std::thread;

use common::monitor::Activity;
use tokio::sync::{mpsc, oneshot};

/// The capacity of the job queue. Submitters wait while it is full.
const QUEUE: usize = 64;

type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs in order, either on a dedicated thread or in the task that submits them.
///
/// The thread exits once the last handle is dropped and the queued jobs have finished.
#[derive(Clone, Debug)]
pub(crate) enum Worker {
    Inline(Arc<Activity>),
    Thread(mpsc::Sender<Job>),
}

impl Worker {
    pub(crate) fn thread(name: &str) -> io::Result<Self> {
        let (jobs, mut queue) = mpsc::channel::<Job>(QUEUE);
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            while let Some(job) = queue.blocking_recv() {
                job();
            }
        })?;
        Ok(Self::Thread(jobs))
    }

    /// Runs a job and waits for its result.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the job either never starts or runs to completion.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let jobs = match self {
            Self::Thread(jobs) => jobs,
            Self::Inline(file) => {
                file.writable().await;
                return job();
            }
        };

        let (done, result) = oneshot::channel();
        // The caller may have stopped waiting for the result.
        let job: Job = Box::new(move || drop(done.send(job())));
        let ended = || io::Error::other("the storage thread has stopped");
        jobs.send(job).await.map_err(|_| ended())?;
        result.await.map_err(|_| ended())?
    }
}

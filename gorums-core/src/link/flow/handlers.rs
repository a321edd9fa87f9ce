//! Flow control on the handler's side of a stream: credit for streamed replies, and unread upload chunks.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;
use tonic::Status;

use super::{Credit, Window};
use crate::util::ordered::OrderedMap;
use crate::util::sync::Mutex;
use crate::wire::signal::{REPLY_CREDIT, Signal, cost};

/// The initial flow-control window of an upload, in bytes.
pub(crate) const UPLOAD_WINDOW: usize = 1 << 20;

/// The flow-control state of every streaming call and upload on one stream, keyed by the call's sequence
/// number.
#[derive(Default)]
pub(crate) struct Flows(Mutex<FlowTable>);

#[derive(Default)]
struct FlowTable {
    flows: OrderedMap<u64, Arc<Flow>>,
    upload_count: usize,
    has_ended: bool,
}

/// The flow-control state of one streaming call or upload, shared by its handler and the stream's driver.
pub(crate) struct Flow {
    is_upload: bool,
    pub(crate) state: Mutex<State>,
    pub(crate) changed: Notify,
}

pub(crate) struct State {
    pub(crate) reply_credit: Credit,
    pub(crate) upload_window: Window,
    pub(crate) unread_chunks: VecDeque<Bytes>,
    /// Set once the caller will send nothing more. It is `Ok` if the upload is complete.
    pub(crate) input_end: Option<Result<(), Status>>,
    /// Set once the handler has read the end of the upload, or received an error instead.
    pub(crate) final_read_result: Option<Result<(), Status>>,
}

impl Flows {
    pub(crate) fn open(&self, call_sequence: u64, is_upload: bool) -> Arc<Flow> {
        let state = State {
            reply_credit: Credit::new(REPLY_CREDIT),
            upload_window: Window::new(UPLOAD_WINDOW),
            unread_chunks: VecDeque::new(),
            input_end: None,
            final_read_result: None,
        };
        let flow = Arc::new(Flow { is_upload, state: Mutex::new(state), changed: Notify::new() });

        let mut table = self.0.lock();
        let refusal = if table.has_ended {
            disconnected()
        } else if table.flows.contains_key(&call_sequence) {
            Status::invalid_argument("another call on this stream has the same id")
        } else {
            table.upload_count += usize::from(is_upload);
            table.flows.insert(call_sequence, flow.clone());
            return flow;
        };
        drop(table);

        flow.fail(refusal);
        flow
    }

    pub(crate) fn remove(&self, call_sequence: u64, flow: &Arc<Flow>) {
        let mut table = self.0.lock();
        if table.flows.get(&call_sequence).is_some_and(|known| Arc::ptr_eq(known, flow)) {
            table.upload_count -= usize::from(flow.is_upload);
            table.flows.remove(&call_sequence);
        }
        debug_assert!(table.upload_count <= table.flows.len(), "more uploads than flows");
    }

    pub(crate) fn upload_count(&self) -> usize {
        self.0.lock().upload_count
    }

    /// Returns the total number of upload bytes that handlers have not read yet.
    pub(crate) fn unread_bytes(&self) -> usize {
        let table = self.0.lock();
        let uploads = table.flows.values().filter(|flow| flow.is_upload).take(table.upload_count);
        uploads.map(|flow| flow.state.lock().upload_window.unread_bytes()).sum()
    }

    pub(crate) fn get(&self, call_sequence: u64) -> Option<Arc<Flow>> {
        self.0.lock().flows.get(&call_sequence).cloned()
    }

    /// Fails all unfinished and future flows of the stream, because the peer will send nothing more.
    pub(crate) fn fail_all(&self) {
        let table = mem::replace(&mut *self.0.lock(), FlowTable { has_ended: true, ..FlowTable::default() });
        table.flows.values().for_each(|flow| flow.fail(disconnected()));
    }
}

impl Flow {
    /// Applies a flow-control signal or upload chunk from the caller, and wakes the handler.
    pub(crate) fn receive(&self, signal: Signal) {
        let mut state = self.state.lock();
        match signal {
            Signal::Credit(credit) => state.reply_credit.add(credit),
            _ if !self.is_upload || state.input_end.is_some() => {}
            Signal::Data(_) if state.upload_window.is_full() => {
                state.input_end =
                    Some(Err(Status::data_loss("the caller sent more requests than it had credit for")));
            }
            Signal::Data(mut request) => {
                state.upload_window.copy_if_short_and_queued(&mut request);
                state.upload_window.record_arrival(cost(request.len()));
                state.unread_chunks.push_back(request);
            }
            Signal::DataEnd => state.input_end = Some(Ok(())),
            Signal::DataAbort => state.input_end = Some(Err(cancelled())),
            Signal::DataBlocked => state.upload_window.record_sender_blocked(),
            Signal::Blocked | Signal::DataCredit(_) | Signal::DataStop | Signal::BacklogCredit(_) => {}
        }
        drop(state);

        self.changed.notify_one();
    }

    /// Ends the flow with an error unless it has already ended, and wakes the handler.
    pub(crate) fn fail(&self, status: Status) {
        self.state.lock().input_end.get_or_insert(Err(status));
        self.changed.notify_one();
    }

    pub(crate) fn cancel(&self) {
        self.fail(cancelled());
    }
}

pub(crate) fn cancelled() -> Status {
    Status::cancelled("the call ended before its stream was complete")
}

fn disconnected() -> Status {
    Status::cancelled("the caller disconnected before its stream was complete")
}
